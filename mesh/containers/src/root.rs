//! The root file system of a container: an overlay of its image and a writable layer.

#![warn(clippy::disallowed_methods)]

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::VOLUMES;
use hedgerow_sys::beneath::{Folder, Refused};
use hedgerow_sys::overlay;

use super::error::SetupError;
use super::init;
use super::plan::{FOLDER, Planned};
use super::volumes::state_folder;

/// The folder with the writable layers of the containers, in the state folder.
pub const LAYERS: &str = ".hedgerow-layers";
/// The folder with the writable layers that stay on this board, in the folder of the service. The agent makes them.
#[doc(hidden)]
pub const LOCAL_LAYERS: &str = ".hedgerow-local-layers";
/// The file in a layer with the digest of its image.
const IMAGE: &str = "image";
const DIGEST_BYTES_MAX: u64 = 1024;
/// `df` and `mount` read this link, which leads to [`MOUNTS`].
const MTAB: &str = "/etc/mtab";
const MOUNTS: &str = "/proc/mounts";

/// The path of the root in a bundle.
pub(super) fn path(bundle: &Path) -> PathBuf {
    bundle.join("root")
}

/// Where a container has the files that it writes outside of its volumes.
#[derive(Clone, Copy)]
pub(super) enum Layer {
    /// In the state folder.
    Replicated,
    /// In [`LOCAL_LAYERS`], or else as [`Layer::Temporary`].
    Local,
    /// In its bundle, until the next start.
    Temporary,
}

/// Mounts the root of a container in its `bundle`.
pub(super) fn mount(
    service: &Path,
    bundle: &Path,
    planned: &Planned,
    layer: Layer,
) -> Result<(), SetupError> {
    let own = service.join(FOLDER);
    let inside = bundle.strip_prefix(&own).expect("bundles are in the folder of the supervisor");
    let folder = Folder::open(&own).and_then(|own| own.make_folders(inside, 0o755));
    let folder = folder.and_then(|it| it.make_folders("root", 0o755).map(|_| it));
    let folder = folder.map_err(|source| SetupError::Folder { path: bundle.to_owned(), source })?;
    // The layer and its work folder must be on one file system, and the state folder may be on a separate file system.
    let local = || Folder::open(service)?.folder(LOCAL_LAYERS)?.folder(&planned.container.name);
    let layer = match layer {
        Layer::Replicated => kept_layer(service, planned),
        Layer::Local => local().or(Ok(folder)),
        Layer::Temporary => Ok(folder),
    };
    let both = layer
        .and_then(|it| Ok([it.make_folders("upper", 0o755)?, it.make_folders("work", 0o755)?]));
    let [upper, work] = both.map_err(|source| match Refused::of(&source) {
        Some(why) => {
            let path = service.join(VOLUMES).join(LAYERS).join(&planned.container.name);
            SetupError::Refused { path, why }
        }
        None => SetupError::Layer(source),
    })?;
    // The overlay's root has the mode of `upper`, so `upper` gets the mode of the image's root.
    let top = overlay::layers(&planned.root)?.remove(0);
    upper.set_mode("", Folder::open(top)?.status("")?.mode)?;
    Ok(overlay::mount(&planned.root, &upper.proc_path(), &work.proc_path(), &path(bundle))?)
}

/// Writes the files that docker adds to each container into a mounted root. The container must not run.
///
/// The files are not mounts, so a board of any release can restore the memory of the container.
pub(super) fn add_runtime_files(root: &Path, planned: &Planned) -> Result<(), SetupError> {
    let root = Folder::open_root(root)?;
    let hostname = format!("{}\n", planned.hostname());
    // Errors such as a full disk are ignored, because most programs run without these files.
    let _ = put(&root, "/.dockerenv".as_ref(), b"", 0o755);
    let _ = put(&root, "/etc/hostname".as_ref(), hostname.as_bytes(), 0o644);
    if !root.read_link(MTAB).is_ok_and(|it| it == Path::new(MOUNTS)) {
        let _ = root.remove_file(MTAB);
        let _ = root.symlink(MOUNTS, MTAB);
    }
    let Some(program) = init::program(planned) else { return Ok(()) };
    put(&root, init::PATH.as_ref(), program, 0o755).map_err(SetupError::Init)
}

/// Writes a file unless it already has this content. No fsync is needed, because each start checks the file.
fn put(root: &Folder, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let folder = root.make_folders(path.parent().unwrap_or(path), 0o755)?;
    let name = path.file_name().unwrap_or_default();
    if folder.read(name, bytes.len() as u64).is_ok_and(|current| current == bytes) {
        return Ok(());
    }
    let _ = folder.remove_file(name);
    folder.create(name, mode)?.write_all(bytes)
}

/// The folder of a replicated writable layer. A layer is valid only for the image on which it was written. So another
/// image starts with an empty layer, as with docker.
fn kept_layer(service: &Path, planned: &Planned) -> io::Result<Folder> {
    let path = Path::new(LAYERS).join(&planned.container.name);
    let layer = state_folder(service)?.make_folders(path, 0o755)?;
    let image = planned.container.image.digest.as_bytes();
    match layer.read(IMAGE, DIGEST_BYTES_MAX) {
        Ok(recorded) if recorded == image => return Ok(layer),
        Ok(_) => layer.remove_tree("upper")?,
        Err(_) => {}
    }
    layer.replace(IMAGE, image, 0o600).map(|()| layer)
}
