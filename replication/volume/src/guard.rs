//! Saves what a service is about to destroy, so that the kept states of its volume stay readable.
//!
//! The file server has the [`Guard`], and the volume ingests what it saves. They share only a folder:
//!
//! ```text
//! removed/INODE   a hard link to a file that has lost its last name
//! changes         the notes of the verifier, from a file server that has ended
//! written/INODE   empty. Its time says when the service has last changed that file
//! lost-changes    empty. A file server has ended without its notes
//! settled         generation:u64 offset:u64. The records before it are older than a state that was read at rest
//! trial           empty. An update is on trial
//! NUMBER          a generation: record*
//! record          inode:u64 index:u64 length:u32 checksum:12, and unless length is 0: bytes, padding to a sector
//! ```
//!
//! A record has some chunks of an extent, and makes that extent *hot*: each capture packs its changed chunks. So the
//! service may overwrite a saved chunk again without a further record. A generation begins with the extents that are hot
//! already. The chunks need neither a checksum nor an offset, because they are found by their hash.
//!
//! A read-only generation has a *gap*: something was overwritten without a record. This mark needs no free space.

pub(crate) mod evict;
#[doc(hidden)]
pub mod neighbours;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod trial;
mod writer;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use self::writer::{Flush, Guard};
use crate::volume::verifier;

/// Empties the folder of a guard. Call it only while no file server runs, after the volume has settled.
pub fn clear(folder: &Path) -> io::Result<()> {
    let _locked = found(neighbours::block_evictions(folder))?;

    remove_links(folder, |_| Ok(true))?;
    // The number of the next generation may be a lower one, so this mark goes first.
    found(fs::remove_file(folder.join(SETTLED)))?;
    remove_generations(folder, u64::MAX)?;
    for name in [verifier::SAVED, verifier::LOST] {
        found(fs::remove_file(folder.join(name)))?;
    }

    found(File::open(folder))?.map_or(Ok(()), |folder| folder.sync_all())
}

/// The space that [`Guard::leave_space`] could free, in this volume and in those of its neighbours.
#[doc(hidden)]
pub fn evictable_bytes(folder: &Path) -> u64 {
    evict::sizes(folder).sum()
}

/// Whether the guard has left a gap, or has evicted something. The volume finds the lost states when it settles.
pub fn may_have_lost_states(folder: &Path) -> io::Result<bool> {
    for number in generations(folder)? {
        if Generation::open(folder, number, 0)?.is_some_and(|generation| generation.has_gap) {
            return Ok(true);
        }
    }
    evict::is_marked(folder)
}

/// The folder with the old segments of the write log, beside that of the guard.
#[doc(hidden)]
pub const HISTORY: &str = "history";

/// Records that the files hold durably what the index says, in all extents up to this generation and offset.
pub(crate) fn set_settled(folder: &Path, (number, offset): (u64, u64)) -> io::Result<()> {
    let bytes = (u128::from(number) << 64 | u128::from(offset)).to_be_bytes();

    let file = File::create(folder.join(SETTLED))?;
    file.write_all_at(&[&bytes[..], blake3::hash(&bytes).as_bytes()].concat(), 0)?;
    file.sync_all()?;
    File::open(folder)?.sync_all()
}

/// See [`set_settled`]. Zeros if the mark is missing or damaged.
pub(crate) fn settled(folder: &Path) -> (u64, u64) {
    let (mut bytes, mut hash) = ([0; 16], [0; 32]);
    let read = File::open(folder.join(SETTLED))
        .and_then(|file| file.read_exact_at(&mut bytes, 0).and(file.read_exact_at(&mut hash, 16)));
    let is_valid = read.is_ok() && blake3::hash(&bytes) == hash;

    let both = u128::from_be_bytes(bytes);
    if is_valid { ((both >> 64) as u64, both as u64) } else { (0, 0) }
}

/// An aligned part of a file, of [`EXTENT`] bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Extent {
    pub(crate) inode: u64,
    pub(crate) index: u64,
}

impl Extent {
    pub(crate) fn bytes(self) -> Range<u64> {
        let start = self.index.saturating_mul(EXTENT);
        start..start.saturating_add(EXTENT)
    }

    pub(crate) fn key(self) -> [u8; 16] {
        (u128::from(self.inode) << 64 | u128::from(self.index)).to_be_bytes()
    }

    pub(crate) fn from_key(key: &[u8]) -> Option<Self> {
        let both = u128::from_be_bytes(*key.first_chunk()?);
        Some(Self { inode: (both >> 64) as u64, index: both as u64 })
    }

    fn header(self, len: u32) -> Vec<u8> {
        let body = [&self.key()[..], &len.to_be_bytes()].concat();
        [&body, &blake3::hash(&body).as_bytes()[..HEADER_BYTES - body.len()]].concat()
    }
}

/// Reads the records that a generation had when it was opened.
pub(crate) struct Generation {
    file: File,
    len: u64,
    /// Where the next record begins.
    pub(crate) offset: u64,
    pub(crate) has_gap: bool,
}

impl Generation {
    /// `None` if the guard has removed it to free space.
    pub(crate) fn open(folder: &Path, number: u64, offset: u64) -> io::Result<Option<Self>> {
        let Some(file) = found(File::open(generation(folder, number)))? else { return Ok(None) };
        let status = file.metadata()?;
        Ok(Some(Self { file, len: status.len(), offset, has_gap: status.permissions().readonly() }))
    }

    /// The next extent, and where its bytes are. A torn record is the end: its overwrite has not begun.
    pub(crate) fn next_record(&mut self) -> io::Result<Option<(Extent, Range<u64>)>> {
        let start = self.offset + HEADER_BYTES as u64;
        let header = self.read(self.offset..start)?;
        let Some(extent) = Extent::from_key(&header) else { return Ok(None) };
        let Some(&[a, b, c, d]) = header.get(16..20) else { return Ok(None) };
        let len = u32::from_be_bytes([a, b, c, d]);
        let end = start + u64::from(len);

        // The header ends with its own checksum.
        let is_intact = header == extent.header(len) && u64::from(len) <= EXTENT;
        if !is_intact || end > self.len {
            return Ok(None);
        }

        // Only a record with bytes has padding.
        self.offset = if len == 0 { end } else { end.next_multiple_of(SECTOR) };
        Ok(Some((extent, start..end)))
    }

    /// Gives nothing if the bytes are gone.
    pub(crate) fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        match self.file.read_exact_at(&mut bytes, range.start) {
            Err(error) if crate::packs::is_loss(&error) => {
                self.has_gap |= error.kind() != ErrorKind::UnexpectedEof;
                Ok(Vec::new())
            }
            result => result.map(|()| bytes),
        }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// The numbers of all generations, ascending.
pub(crate) fn generations(folder: &Path) -> io::Result<Vec<u64>> {
    let mut all = numbers(folder)?.collect::<io::Result<Vec<_>>>()?;
    all.sort_unstable();
    Ok(all)
}

pub(crate) fn remove_generations(folder: &Path, before: u64) -> io::Result<()> {
    let mut old = generations(folder)?.into_iter().filter(|number| *number < before);
    old.try_for_each(|number| found(fs::remove_file(generation(folder, number))).map(drop))
}

pub(crate) fn link(folder: &Path, inode: u64) -> PathBuf {
    folder.join(REMOVED).join(inode.to_string())
}

pub(crate) fn has_links(folder: &Path) -> io::Result<bool> {
    Ok(numbers(&folder.join(REMOVED))?.next().is_some())
}

pub(crate) fn remove_links(
    folder: &Path,
    is_garbage: impl Fn(u64) -> io::Result<bool>,
) -> io::Result<()> {
    for inode in numbers(&folder.join(REMOVED))? {
        let inode = inode?;
        if is_garbage(inode)? {
            found(fs::remove_file(link(folder, inode)))?;
        }
    }
    Ok(())
}

/// Two processes remove files here, so a missing one is no error.
pub(crate) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn generation(folder: &Path, number: u64) -> PathBuf {
    folder.join(number.to_string())
}

/// The names in a folder that are numbers. A missing folder has none.
fn numbers(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<u64>> + use<>> {
    let entries = found(fs::read_dir(folder))?.into_iter().flatten();
    let number_of = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    Ok(entries.filter_map(move |entry| entry.map(number_of).transpose()))
}

/// The folder of the guard, below the folder of an instance's store.
pub const FOLDER: &str = ".in-place/guard";
/// If two cuts are so far apart, only the extents that have changed between them stay hot.
pub const IDLE_AFTER: Duration = Duration::from_secs(600);
/// The most that one record saves, in bytes.
pub(crate) const EXTENT: u64 = if cfg!(test) { 32 << 10 } else { 256 << 10 };
const REMOVED: &str = "removed";
const HEADER_BYTES: usize = 32;
/// A later record must not tear a sector with a synced one.
const SECTOR: u64 = 4096;
const SETTLED: &str = "settled";
