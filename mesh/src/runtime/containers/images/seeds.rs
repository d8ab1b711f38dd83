//! Begins volumes with the files that `hedgerow run` has imported.
//!
//! A note in the state tells which files a volume got. So a board that takes over needs neither the files nor the board that
//! packed them.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::containers::Containers;
use hedgerow_images::{Blobs, Packed, Store};
use hedgerow_sys::files::write_durably;

use crate::runtime::error::OciError;

/// The folder of the notes, beside the volumes. No volume has a name that begins with a dot.
pub(in crate::runtime::containers) const NOTES: &str = ".hedgerow-seeds";
/// The note of a volume into which a container could write at some time. All other notes are the digest of the files.
pub(in crate::runtime::containers) const WRITABLE: &str = "writable";

/// Fills the volumes that are new, and the read-only volumes whose files have changed. No container may run. Blocks.
pub(super) fn fill<B: Blobs>(
    containers: &Containers,
    volumes: &Path,
    store: &Store,
    source: impl Fn(Option<NodeId>) -> B,
) -> Result<(), OciError> {
    for (name, seed) in &containers.seeds {
        let packed = Packed { digest: seed.digest.clone(), bytes: seed.bytes };
        let wanted = if containers.can_write(name) { WRITABLE } else { &seed.digest };
        let packer = source(seed.packer);
        fill_one(volumes, name, wanted, |into| Ok(store.unpack_files(&packed, &packer, into)?))
            .map_err(|source| OciError::Seed { name: name.clone(), source })?;
    }
    let notes = fs::read_dir(volumes.join(NOTES)).into_iter().flatten().flatten();
    // A volume may have become writable in an order without its files.
    for note in notes.filter(|note| containers.can_write(&note.file_name().to_string_lossy())) {
        if fs::read_to_string(note.path()).is_ok_and(|noted| noted != WRITABLE) {
            write_durably(&note.path(), WRITABLE.as_bytes())
                .map_err(|source| OciError::Write { path: note.path(), source })?;
        }
    }
    Ok(())
}

fn fill_one(
    volumes: &Path,
    name: &str,
    wanted: &str,
    unpack: impl FnOnce(&Path) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (volume, notes) = (volumes.join(name), volumes.join(NOTES));
    let is_due = match if_there(fs::read_to_string(notes.join(name)))? {
        Some(noted) if noted == wanted || noted == WRITABLE => return Ok(()),
        Some(_) => true,
        None => if_there(fs::read_dir(&volume))?.is_none_or(|mut all| all.next().is_none()),
    };
    fs::create_dir_all(&notes)?;
    if is_due {
        // The volume gets its name when it is complete and on the disk.
        let new = notes.join(".new");
        if_there(fs::remove_dir_all(&new))?;
        fs::create_dir(&new)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
        unpack(&new).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
        rustix::fs::syncfs(File::open(&new)?)?;
        if_there(fs::remove_dir_all(&volume))?;
        fs::rename(new, volume)?;
        File::open(volumes)?.sync_all()?;
    }
    let note = if is_due { wanted } else { WRITABLE };
    Ok(write_durably(&notes.join(name), note.as_bytes())?)
}

fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_files_never_replace_what_a_container_has_written() {
        let scratch = tempfile::tempdir().unwrap();
        let volumes = scratch.path().join("volumes");
        let after = |name: &str, wanted: &str, text: &str| {
            fill_one(&volumes, name, wanted, |into| Ok(fs::write(into.join("file"), text)?))
                .unwrap();
            fs::read_to_string(volumes.join(name).join("file")).unwrap()
        };
        let broken =
            |into: &Path| Err(format!("{:?}", fs::write(into.join("file"), "half")).into());
        assert!(fill_one(&volumes, "data", WRITABLE, broken).is_err());
        assert_eq!(after("data", WRITABLE, "first"), "first");
        assert_eq!(after("data", WRITABLE, "second"), "first");
        assert_eq!(after("data", "digest", "second"), "first", "it was writable once");
        fs::remove_dir_all(volumes.join(NOTES)).unwrap();
        assert_eq!(after("data", "digest", "second"), "first", "it began without an import");

        assert_eq!(after("pages", "one", "first"), "first");
        assert_eq!(after("pages", "one", "not needed"), "first");
        assert_eq!(after("pages", "two", "second"), "second");
    }
}
