//! What the helper does for a [`data_path`](super::CopyDetails::data_path): it lists one folder, sends one file, or checks
//! that a file is unchanged.

#![warn(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write};

use hedgerow_sys::beneath::{Folder, Kind, Status};
use hedgerow_sys::files::RESERVED;
use rustix::fs::{FlockOperation, flock};

use super::{DataEntry, DataListing, Refusal, RefusalKind, failed};

/// Writes the listing of `path`, and the content if that is a file. `label` is the path for errors.
pub(super) fn send(
    root: &Folder,
    (path, label): (&str, &str),
    filter: &str,
    mut to: impl Write,
) -> Result<(), Refusal> {
    let mut write = || -> io::Result<()> {
        let (listing, file) = open(root, path, filter)?;
        serde_json::to_writer(&mut to, &listing)?;
        to.write_all(b"\n")?;
        if let Some((file, bytes)) = file.zip(listing.file.and_then(|it| it.bytes))
            && io::copy(&mut file.take(bytes), &mut to)? < bytes
        {
            return Err(io::Error::other("it has become shorter meanwhile"));
        }
        to.flush()
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::NotFound => RefusalKind::NotFound.because(format!("{label} does not exist")),
        _ => failed(format!("cannot read {label}: {error}")),
    })
}

/// Fails unless the file has this hash. Until the result is dropped, the same call fails in other helpers.
pub(super) fn lock_unchanged(root: &Folder, path: &str, hash: &str) -> Result<File, Refusal> {
    let changed = |why| RefusalKind::Changed.because(format!("nothing was written: {why}"));
    let lock = root.open_itself()?;
    if flock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK)
    {
        return Err(changed("another file is being saved in this volume. Try again"));
    }
    let mut hasher = blake3::Hasher::new();
    match root.file(path).and_then(|mut file| io::copy(&mut file, &mut hasher)) {
        Ok(_) if hasher.finalize().to_hex().as_str() == hash => Ok(lock),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Err(changed("the file has changed since it was read")),
    }
}

fn open(root: &Folder, path: &str, filter: &str) -> io::Result<(DataListing, Option<File>)> {
    let mut listing = DataListing::default();
    let folder = match root.folder(path) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            let file = root.file(path)?;
            let name = path.rsplit('/').next().unwrap_or_default();
            listing.file = Some(entry(name, &Status::of(&file)?));
            return Ok((listing, Some(file)));
        }
        folder => folder?,
    };
    for name in folder.list()? {
        let name = name?;
        if !DataListing::matches(filter, &name.to_string_lossy()) {
            continue;
        }
        // An entry that was removed meanwhile is skipped.
        let status = folder.status(&name).ok().filter(|it| it.kind != Kind::Special);
        let name = name.to_string_lossy();
        let Some(status) = status.filter(|_| !name.starts_with(RESERVED)) else { continue };
        if listing.entries.len() == DataListing::ENTRIES_MAX {
            listing.is_cut = true;
            break;
        }
        listing.entries.push(entry(&name, &status));
    }
    Ok((listing, None))
}

fn entry(name: &str, status: &Status) -> DataEntry {
    DataEntry {
        name: name.to_owned(),
        is_folder: status.is_folder(),
        bytes: status.is_file().then_some(status.len),
        at: status.modified.0.try_into().unwrap_or(0),
        mode: status.mode,
        owner: (status.uid, status.gid),
    }
}
