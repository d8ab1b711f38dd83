//! Initializes volumes with the files that `hedgerow run` has imported.
//!
//! A marker file in the state records which files a volume got. So a board that takes over needs neither the files nor
//! the board that packed them.

#![warn(clippy::disallowed_methods)]

use std::error::Error;
use std::io;
use std::path::Path;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::containers::Containers;
use hedgerow_images::{Blobs, Packed, Store};
use hedgerow_sys::beneath::Folder;

use crate::remote::edits::{key_of, version_of};
use crate::remote::imports::is_streamed;
use crate::runtime::containers::preserve::edits::Unpack;
use crate::runtime::containers::preserve::{Volumes, sync_disk};
use crate::runtime::error::OciError;

/// The folder of the markers, beside the volumes. No volume has a name that begins with a dot.
pub(in crate::runtime::containers) const MARKERS: &str = ".hedgerow-seeds";
/// The marker of a volume into which a container could write at some time. All other markers contain the digest of the
/// files.
pub(in crate::runtime::containers) const WRITABLE: &str = "writable";
const MARKER_BYTES_MAX: u64 = 1024;
/// The temporary name of a volume in the folder of the markers, until the volume is complete.
const NEW: &str = ".new";

/// Populates the volumes that are new, and the read-only volumes whose files have changed. No container may run.
/// Blocks.
pub(super) fn populate<B: Blobs>(
    containers: &Containers,
    volumes: &Path,
    store: &Store,
    source: impl Fn(Option<NodeId>) -> B,
) -> Result<(), OciError> {
    for (name, seed) in &containers.seeds {
        if is_streamed(seed) {
            adopt(volumes, name).map_err(|source| OciError::Seed { name: name.clone(), source })?;
            continue;
        }
        let packed = Packed { digest: seed.digest.clone(), bytes: seed.bytes };
        let wanted = if containers.can_write(name) { WRITABLE } else { &seed.digest };
        let packer = source(seed.packer);
        populate_one(volumes, name, wanted, |into| Ok(store.unpack_files(&packed, &packer, into)?))
            .map_err(|source| OciError::Seed { name: name.clone(), source })?;
    }
    // A volume may have become writable in an order without its files.
    let Ok(markers) = Folder::open(volumes).and_then(|it| it.folder(MARKERS)) else {
        return Ok(());
    };
    let names = markers.list().into_iter().flatten().flatten();
    for name in names.filter(|name| containers.can_write(&name.to_string_lossy())) {
        if markers
            .read_to_string(&name, MARKER_BYTES_MAX)
            .is_ok_and(|recorded| recorded != WRITABLE)
        {
            let path = volumes.join(MARKERS).join(&name);
            let written = markers.replace(&name, WRITABLE.as_bytes(), 0o600);
            written.map_err(|source| OciError::Write { path, source })?;
        }
    }
    Ok(())
}

/// Gives each volume the edits of the order, and no later ones. No container may run. Blocks.
pub(super) fn apply_edits<B: Blobs>(
    containers: &Containers,
    volumes: &Volumes,
    store: &Store,
    source: impl Fn(Option<NodeId>) -> B,
) -> Result<(), OciError> {
    for name in volumes.names() {
        let Some(wanted) = version_of(containers, &name) else { continue };
        let import = containers.seeds.get(&name).map_or("", |it| &it.digest);
        let packed = Packed { digest: wanted.digest.clone(), bytes: wanted.bytes };
        let unpack = |into: &Path| store.unpack_files(&packed, &source(wanted.packer), into);
        let has_archive = containers.seeds.contains_key(&key_of(&name)) && !is_streamed(wanted);
        let unpack = has_archive.then_some(&unpack as Unpack<'_>);
        let update = || match volumes.editable(&name)? {
            Some(volume) => volume.update((&wanted.digest, import), unpack),
            None => Ok(()),
        };
        update().map_err(|it| OciError::Seed { name: name.clone(), source: it.into() })?;
    }
    Ok(())
}

/// Marks a volume that has come with the first state. It keeps its data, also if it is read-only.
fn adopt(volumes: &Path, name: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let state = Folder::open(volumes)?;
    if if_there(state.folder(name))?.is_none() {
        return Err("its files came with the first `run`, and this instance lacks them. Remove the service, and run its file again".into());
    }
    let markers = state.make_folders(MARKERS, 0o700)?;
    if if_there(markers.read_to_string(name, MARKER_BYTES_MAX))?.as_deref() != Some(WRITABLE) {
        markers.replace(name, WRITABLE.as_bytes(), 0o600)?;
    }
    Ok(())
}

fn populate_one(
    volumes: &Path,
    name: &str,
    wanted: &str,
    unpack: impl FnOnce(&Path) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let state = Folder::open(volumes)?;
    let markers = state.make_folders(MARKERS, 0o700)?;
    let is_due = match if_there(markers.read_to_string(name, MARKER_BYTES_MAX))? {
        Some(recorded) if recorded == wanted || recorded == WRITABLE => return Ok(()),
        Some(_) => true,
        None => match if_there(state.folder(name))? {
            Some(volume) => volume.list()?.next().is_none(),
            None => true,
        },
    };
    if is_due {
        // The volume gets its name when it is complete and on the disk.
        markers.remove_tree(NEW)?;
        let new = markers.make_folders(NEW, 0o755)?;
        // No container runs, so nothing can replace a part of this path with a link.
        unpack(&volumes.join(MARKERS).join(NEW)).inspect_err(|_| drop(markers.remove_tree(NEW)))?;
        sync_disk(&new, volumes)?;
        state.remove_tree(name)?;
        markers.rename(NEW, &state, name)?;
        state.sync()?;
    }
    let marker = if is_due { wanted } else { WRITABLE };
    Ok(markers.replace(name, marker.as_bytes(), 0o600)?)
}

fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the folders of the test")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn imported_files_never_replace_what_a_container_has_written() {
        let scratch = hedgerow_testkit::temp_dir();
        let volumes = scratch.path().to_owned();
        let after = |name: &str, wanted: &str, text: &str| {
            populate_one(&volumes, name, wanted, |into| Ok(fs::write(into.join("file"), text)?))
                .unwrap();
            fs::read_to_string(volumes.join(name).join("file")).unwrap()
        };
        let broken =
            |into: &Path| Err(format!("{:?}", fs::write(into.join("file"), "half")).into());
        assert!(populate_one(&volumes, "data", WRITABLE, broken).is_err());
        assert_eq!(after("data", WRITABLE, "first"), "first");
        assert_eq!(after("data", WRITABLE, "second"), "first");
        assert_eq!(after("data", "digest", "second"), "first", "it was writable once");
        fs::remove_dir_all(volumes.join(MARKERS)).unwrap();
        assert_eq!(after("data", "digest", "second"), "first", "it began without an import");

        assert!(adopt(&volumes, "photos").is_err(), "it would begin without its files");
        fs::create_dir(volumes.join("photos")).unwrap();
        fs::write(volumes.join("photos/file"), "streamed").unwrap();
        adopt(&volumes, "photos").unwrap();
        assert_eq!(after("photos", "digest", "second"), "streamed");

        assert_eq!(after("pages", "one", "first"), "first");
        assert_eq!(after("pages", "one", "not needed"), "first");
        assert_eq!(after("pages", "two", "second"), "second");
    }
}
