//! The files and folders that the service has open. Each lock here is held only for one table lookup.

use std::collections::HashMap;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rustix::fs::SeekFrom;
use rustix::io::{Errno, Result, retry_on_intr};

use crate::{cache, lock};

/// One descriptor for each open file. All handles of the file share it.
#[derive(Default)]
pub(crate) struct Opened(Mutex<Files>);

#[derive(Default)]
struct Files {
    by_id: HashMap<u64, Open>,
    /// The number of read-write handles of each file. Only such a handle allows a shared writable mapping.
    mappable: HashMap<u64, u32>,
    /// The appended bytes that are cached twice.
    appended: HashMap<u64, Range<u64>>,
}

struct Open {
    fd: Arc<OwnedFd>,
    writable: bool,
    handles: u32,
    /// The file size, updated by each change, so that an append need not read the old content. `u64::MAX`: unknown.
    size: u64,
    /// The error of a failed sync. The kernel reports the error once for each descriptor, but all handles share one
    /// descriptor.
    failure: Option<Errno>,
    /// Whether the last close drops the backing pages: the file was read, and nobody has opened it to write.
    evicts: bool,
}

/// The access mode of an open file. The discriminant is the file handle that the kernel gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessMode {
    Read,
    Write,
    ReadWrite,
}

impl Opened {
    /// Counts one more handle, if the file has a suitable descriptor.
    pub(crate) fn share(&self, id: u64, access: AccessMode) -> bool {
        let files = &mut *lock(&self.0);
        let fits = |open: &&mut Open| open.writable || access == AccessMode::Read;
        let Some(open) = files.by_id.get_mut(&id).filter(fits) else { return false };

        open.handles += 1;
        if access == AccessMode::ReadWrite {
            *files.mappable.entry(id).or_default() += 1;
        }
        true
    }

    /// Counts one more handle. The existing handles of the file also use `fd` from now on.
    pub(crate) fn insert(&self, id: u64, access: AccessMode, fd: Arc<OwnedFd>, size: u64) {
        let files = &mut *lock(&self.0);
        let before = files.by_id.get(&id);
        let handles = before.map_or(0, |open| open.handles) + 1;
        let failure = before.and_then(|open| open.failure);

        let writable = access != AccessMode::Read;
        files.by_id.insert(id, Open { fd, writable, handles, size, failure, evicts: false });
        if access == AccessMode::ReadWrite {
            *files.mappable.entry(id).or_default() += 1;
        }
    }

    pub(crate) fn release(&self, id: u64, mappable: bool) {
        let mut files = lock(&self.0);
        if mappable && let Some(count) = files.mappable.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                files.mappable.remove(&id);
            }
        }

        let Some(open) = files.by_id.get_mut(&id) else { return };
        open.handles -= 1;
        let closed = if open.handles == 0 { files.by_id.remove(&id) } else { None };

        // Closing a removed file frees its blocks, which takes time.
        drop(files);
        if let Some(open) = closed.filter(|open| open.evicts) {
            cache::evict(&open.fd, cache::WHOLE_FILE);
        }
    }

    /// Returns the descriptor for a read, and whether its pages should be dropped afterwards.
    pub(crate) fn begin_read(&self, id: u64) -> Result<(Arc<OwnedFd>, bool)> {
        let mut files = lock(&self.0);
        let open = files.by_id.get_mut(&id).ok_or(Errno::BADF)?;
        open.evicts = !open.writable;
        Ok((open.fd.clone(), open.evicts))
    }

    pub(crate) fn note_append(&self, id: u64, range: Range<u64>) {
        let appended = &mut lock(&self.0).appended;
        if let Some(before) = appended.get_mut(&id) {
            *before = before.start.min(range.start)..range.end;
        } else if appended.len() < APPENDED_FILES_MAX {
            appended.insert(id, range);
        }
    }

    /// Takes the ranges that the mount should drop from its [cache] now.
    pub(crate) fn take_appended(&self) -> Vec<(u64, Range<u64>)> {
        let Files { appended, mappable, .. } = &mut *lock(&self.0);
        let taken = appended.extract_if(|id, _| !mappable.contains_key(id));
        taken.filter(|(_, range)| range.end - range.start >= cache::APPENDED_BYTES_MIN).collect()
    }

    pub(crate) fn any_appended(&self) -> bool {
        !lock(&self.0).appended.is_empty()
    }

    pub(crate) fn file(&self, id: u64) -> Result<Arc<OwnedFd>> {
        Ok(self.file_and_size(id)?.0)
    }

    pub(crate) fn file_and_size(&self, id: u64) -> Result<(Arc<OwnedFd>, u64)> {
        lock(&self.0).by_id.get(&id).map(|open| (open.fd.clone(), open.size)).ok_or(Errno::BADF)
    }

    pub(crate) fn writable(&self, id: u64) -> Option<Arc<OwnedFd>> {
        lock(&self.0).by_id.get(&id).filter(|open| open.writable).map(|open| open.fd.clone())
    }

    /// The handles of the file use this empty, writable file from now on.
    pub(crate) fn replace(&self, id: u64, fd: Arc<OwnedFd>) {
        let mut files = lock(&self.0);
        let old = files.by_id.get_mut(&id).map(|open| {
            open.size = 0;
            std::mem::replace(&mut open.fd, fd)
        });
        // Closing a removed file frees its blocks, which takes time.
        drop((files, old));
    }

    pub(crate) fn set_size(&self, id: u64, size: u64) {
        if let Some(open) = lock(&self.0).by_id.get_mut(&id) {
            open.size = size;
        }
    }

    /// Records the result of a sync, and returns the result to report. After a failure, all syncs fail until the file's
    /// last close.
    pub(crate) fn record_sync(&self, id: u64, result: Result<()>) -> Result<()> {
        let mut files = lock(&self.0);
        let Some(open) = files.by_id.get_mut(&id) else { return result };
        open.failure = open.failure.or(result.err());
        open.failure.map_or(Ok(()), Err)
    }

    /// Finds the next data or hole.
    pub(crate) fn seek(&self, id: u64, to: SeekFrom) -> Result<u64> {
        let file = self.file(id)?;
        if !self.is_mappable(id) {
            return rustix::fs::seek(file, to);
        }

        // A hole of the backing file may have dirty pages in the kernel, so the entire file counts as data.
        let size = rustix::fs::seek(file, SeekFrom::End(0))?;
        match to {
            SeekFrom::Data(offset) if offset < size => Ok(offset),
            SeekFrom::Hole(offset) if offset < size => Ok(size),
            _ => Err(Errno::NXIO),
        }
    }

    fn is_mappable(&self, id: u64) -> bool {
        lock(&self.0).mappable.contains_key(&id)
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.0).by_id.len()
    }

    pub(crate) fn any_mappable(&self) -> bool {
        !lock(&self.0).mappable.is_empty()
    }

    pub(crate) fn mappable(&self) -> Vec<u64> {
        lock(&self.0).mappable.keys().copied().collect()
    }
}

/// One descriptor for each handle of a folder, because some file systems tie the offsets of a listing to the
/// descriptor.
#[derive(Default)]
pub(crate) struct Listings {
    by_handle: Mutex<HashMap<u64, Arc<OwnedFd>>>,
    next: AtomicU64,
}

impl Listings {
    pub(crate) fn insert(&self, fd: OwnedFd) -> u64 {
        let handle = self.next.fetch_add(1, Ordering::Relaxed);
        lock(&self.by_handle).insert(handle, Arc::new(fd));
        handle
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.by_handle).len()
    }

    pub(crate) fn folder(&self, handle: u64) -> Result<Arc<OwnedFd>> {
        lock(&self.by_handle).get(&handle).cloned().ok_or(Errno::BADF)
    }

    pub(crate) fn release(&self, handle: u64) {
        lock(&self.by_handle).remove(&handle);
    }
}

/// Fills `into`, unless the file ends before. Returns how much was read.
pub(crate) fn read_at(fd: &OwnedFd, offset: u64, into: &mut [u8]) -> Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match retry_on_intr(|| rustix::io::pread(fd, &mut into[done..], offset + done as u64))? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}

/// Further files stay cached twice.
const APPENDED_FILES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_is_reported_until_the_last_close() {
        let (opened, fd) =
            (Opened::default(), Arc::new(OwnedFd::from(tempfile::tempfile().unwrap())));
        opened.insert(2, AccessMode::Read, fd.clone(), 0);
        assert_eq!(opened.record_sync(2, Err(Errno::IO)), Err(Errno::IO));
        opened.insert(2, AccessMode::Write, fd.clone(), 0);
        opened.release(2, false);
        assert_eq!(opened.record_sync(2, Ok(())), Err(Errno::IO));
        opened.release(2, false);
        opened.insert(2, AccessMode::Write, fd, 0);
        assert_eq!(opened.record_sync(2, Ok(())), Ok(()));
    }
}
