//! Saves the files that a copy overwrites in a tar archive.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{
    self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _,
};
use std::path::Path;

use hedgerow_sys::beneath::{Folder, Kind};
use tar::Builder;

use super::Packer;

/// The size of the zeros at the end of an archive.
const END_BYTES: u64 = 1024;
const BUFFER_BYTES: usize = 64 << 10;

/// Appends `old` to the archive as `path`, durably, unless `new` has the same content. The archive is complete after each
/// call.
pub(super) fn save(
    archive: &File,
    folder: &Folder,
    (old, new): (&OsStr, &OsStr),
    path: &Path,
) -> io::Result<()> {
    if folder.status(old)?.kind == Kind::Special || is_same(folder, old, new).unwrap_or(false) {
        return Ok(());
    }
    save_always(archive, folder, old, path)
}

/// As [`save`], whatever takes the place of the file. A folder is saved with its content.
pub(super) fn save_always(
    mut archive: &File,
    folder: &Folder,
    old: &OsStr,
    path: &Path,
) -> io::Result<()> {
    let length = archive.metadata()?.len();
    let start = archive.seek(SeekFrom::Start(length.saturating_sub(END_BYTES)))?;
    let append = || {
        let mut tar = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, archive));
        let mut packer = Packer { archive: &mut tar, names: HashMap::new() };
        packer.add((folder, old), path, path).map_err(io::Error::other)?;
        tar.into_inner()?.flush()?;
        archive.sync_all()
    };
    append().map_err(|why| {
        // A part of a file must not look like the whole one.
        let _ = archive.set_len(start).and_then(|()| archive.set_len(length));
        io::Error::other(format!("the present file cannot be set aside, so it stays: {why}"))
    })
}

fn is_same(folder: &Folder, old: &OsStr, new: &OsStr) -> io::Result<bool> {
    if let Ok(target) = folder.read_link(old) {
        return Ok(target == folder.read_link(new)?);
    }
    if folder.status(old)?.len != folder.status(new)?.len {
        return Ok(false);
    }
    let mut old = BufReader::with_capacity(BUFFER_BYTES, folder.file(old)?);
    let (mut new, mut buffer) = (folder.file(new)?, vec![0; BUFFER_BYTES]);
    loop {
        let count = old.fill_buf()?.len();
        new.read_exact(&mut buffer[..count])?;
        if count == 0 || old.buffer() != &buffer[..count] {
            return Ok(count == 0);
        }
        old.consume(count);
    }
}
