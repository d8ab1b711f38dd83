//! The root of a container: its image, with a layer of its own above it.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::VOLUMES;
use hedgerow_shim::overlay;
use hedgerow_sys::beneath::{Folder, Refused};

use super::error::SetupError;
use super::plan::{FOLDER, Planned};
use super::volumes::state_folder;

/// The folder of what containers write beside their volumes, in the state.
pub const LAYERS: &str = ".hedgerow-layers";
/// The file in a layer with the digest of its image.
const IMAGE: &str = "image";
const DIGEST_BYTES_MAX: u64 = 1024;

/// The place of the root in a bundle.
pub(super) fn path(bundle: &Path) -> PathBuf {
    bundle.join("root")
}

/// Mounts the root of a container in its `bundle`. Unless its writable layer is `kept`, the layer is gone with the next start.
pub(super) fn mount(
    service: &Path,
    bundle: &Path,
    planned: &Planned,
    kept: bool,
) -> Result<(), SetupError> {
    let own = service.join(FOLDER);
    let inside = bundle.strip_prefix(&own).expect("bundles are in the folder of the supervisor");
    let folder = Folder::open(&own).and_then(|own| own.make_folders(inside, 0o755));
    let folder = folder.and_then(|it| it.make_folders("root", 0o755).map(|_| it));
    let folder = folder.map_err(|source| SetupError::Folder { path: bundle.to_owned(), source })?;
    // The layer and its work folder must be on one file system, and the state may have one of its own.
    let layer = if kept { kept_layer(service, planned) } else { Ok(folder) };
    let both = layer
        .and_then(|it| Ok([it.make_folders("upper", 0o755)?, it.make_folders("work", 0o755)?]));
    let [upper, work] = both.map_err(|source| match Refused::of(&source) {
        Some(why) => {
            let path = service.join(VOLUMES).join(LAYERS).join(&planned.container.name);
            SetupError::Refused { path, why }
        }
        None => SetupError::Layer(source),
    })?;
    // The folder above decides who may enter the root: as the image says.
    upper.set_mode("", Folder::open(&planned.root)?.status("")?.mode)?;
    Ok(overlay::mount(&planned.root, &upper.proc_path(), &work.proc_path(), &path(bundle))?)
}

/// The folder of a writable layer in the state. A layer fits only the image on which it was written. So another image begins
/// with an empty layer, as with docker.
fn kept_layer(service: &Path, planned: &Planned) -> io::Result<Folder> {
    let path = Path::new(LAYERS).join(&planned.container.name);
    let layer = state_folder(service)?.make_folders(path, 0o755)?;
    let image = planned.container.image.digest.as_bytes();
    match layer.read(IMAGE, DIGEST_BYTES_MAX) {
        Ok(noted) if noted == image => return Ok(layer),
        Ok(_) => layer.remove_tree("upper")?,
        Err(_) => {}
    }
    layer.replace(IMAGE, image, 0o600).map(|()| layer)
}
