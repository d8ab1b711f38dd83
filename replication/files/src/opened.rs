//! The files and folders that the service has open. Each lock here is held only for one table lookup.
//!
//! If the [kernel opens files alone](crate::kernel_opens), a file has one handle from a write until a writer closes it. The
//! descriptors without a handle are a cache.

use std::collections::{BTreeSet, HashMap, VecDeque};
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
    kernel_opens: bool,
    /// The files that may have no handle, oldest first.
    cached: VecDeque<u64>,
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
    /// Whether [`Files::cached`] lists it.
    is_cached: bool,
}

/// The access mode of an open file. The discriminant is the file handle that the kernel gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessMode {
    Read,
    Write,
    ReadWrite,
}

impl Files {
    /// Counts one more handle. None: the file has no suitable descriptor.
    fn share(&mut self, id: u64, access: AccessMode) -> Option<&Open> {
        let fits = |open: &&mut Open| open.writable || access == AccessMode::Read;
        let open = self.by_id.get_mut(&id).filter(fits)?;

        if !self.kernel_opens {
            open.handles += 1;
        } else if access != AccessMode::Read {
            open.handles = 1;
        }
        if access == AccessMode::ReadWrite {
            let count = self.mappable.entry(id).or_default();
            *count = count.saturating_add(1);
        }
        Some(open)
    }

    /// Lets [`Files::trim_cache`] close a descriptor.
    fn cache(&mut self, id: u64) {
        if let Some(open) = self.by_id.get_mut(&id).filter(|open| !open.is_cached) {
            open.is_cached = true;
            self.cached.push_back(id);
        }
    }

    /// Takes the oldest descriptors that nothing needs. A failed sync must be remembered while the kernel knows its file.
    fn trim_cache(&mut self) -> Vec<Open> {
        let mut closed = Vec::new();
        let count = self.cached.len().saturating_sub(CACHED_MAX).min(TRIMMED_MAX);
        for id in self.cached.drain(..count) {
            let Some(open) = self.by_id.get_mut(&id) else { continue };
            open.is_cached = false;
            if open.handles == 0 && open.failure.is_none() {
                closed.extend(self.by_id.remove(&id));
            }
        }
        closed
    }
}

impl Open {
    fn has_writer(&self) -> bool {
        self.writable && self.handles > 0
    }

    /// Call this without the lock of the table: closing a removed file frees its blocks, which takes time.
    fn close(self) {
        if self.evicts {
            cache::evict(&self.fd, cache::WHOLE_FILE);
        }
    }
}

impl Opened {
    /// Counts one more handle, if the file has a suitable descriptor.
    pub(crate) fn share(&self, id: u64, access: AccessMode) -> bool {
        lock(&self.0).share(id, access).is_some()
    }

    /// The descriptor and the size for a request. None: the file has no suitable descriptor.
    pub(crate) fn for_request(&self, id: u64, access: AccessMode) -> Option<(Arc<OwnedFd>, u64)> {
        let files = &mut *lock(&self.0);
        let open = if files.kernel_opens { files.share(id, access) } else { files.by_id.get(&id) };
        open.map(|open| (open.fd.clone(), open.size))
    }

    /// Counts one more handle. The existing handles of the file also use `fd` from now on.
    pub(crate) fn insert(&self, id: u64, access: AccessMode, fd: Arc<OwnedFd>, size: u64) {
        let mut files = lock(&self.0);
        let closed = files.trim_cache();

        let before = files.by_id.get(&id);
        let (handles, failure, is_cached) =
            before.map_or((0, None, false), |open| (open.handles, open.failure, open.is_cached));
        let writable = access != AccessMode::Read;
        let open = Open { fd, writable, handles, size, failure, evicts: false, is_cached };
        files.by_id.insert(id, open);
        if files.share(id, access).is_some_and(|open| open.handles == 0) {
            files.cache(id);
        }

        drop(files);
        closed.into_iter().for_each(Open::close);
    }

    pub(crate) fn release(&self, id: u64, mappable: bool) {
        let mut files = lock(&self.0);
        if files.kernel_opens {
            return;
        }

        if mappable && let Some(count) = files.mappable.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                files.mappable.remove(&id);
            }
        }

        let Some(open) = files.by_id.get_mut(&id) else { return };
        open.handles -= 1;
        let closed = if open.handles == 0 { files.by_id.remove(&id) } else { None };

        drop(files);
        closed.into_iter().for_each(Open::close);
    }

    /// From now on, the handles are not counted.
    pub(crate) fn leave_opens_to_kernel(&self) {
        lock(&self.0).kernel_opens = true;
    }

    pub(crate) fn kernel_opens(&self) -> bool {
        lock(&self.0).kernel_opens
    }

    /// Replaces [`Opened::release`] if the kernel opens files alone. It closes nothing, so a detached thread may call it.
    pub(crate) fn on_writer_closed(&self, id: u64) {
        let mut files = lock(&self.0);
        files.mappable.remove(&id);
        files.by_id.entry(id).and_modify(|open| open.handles = 0);
        files.cache(id);
    }

    /// Takes the cached descriptor of a file that the kernel has forgotten.
    pub(crate) fn forget(&self, id: u64) -> Option<Arc<OwnedFd>> {
        let mut files = lock(&self.0);
        files.mappable.remove(&id);
        files.by_id.remove(&id).map(|open| open.fd)
    }

    /// Notes a read, and returns whether its backing pages should be dropped afterwards.
    pub(crate) fn begin_read(&self, id: u64, access: AccessMode) -> bool {
        let mut files = lock(&self.0);
        let Some(open) = files.by_id.get_mut(&id) else { return false };
        open.evicts = access == AccessMode::Read && !open.has_writer();
        open.evicts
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
        lock(&self.0).by_id.get(&id).filter(|open| open.has_writer()).map(|open| open.fd.clone())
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
    pub(crate) fn seek(&self, id: u64, file: &OwnedFd, to: SeekFrom) -> Result<u64> {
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
        let files = lock(&self.0);
        files.kernel_opens || files.mappable.contains_key(&id)
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        lock(&self.0).by_id.keys().copied().collect()
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.0).by_id.len()
    }

    pub(crate) fn any_mappable(&self) -> bool {
        let files = lock(&self.0);
        files.kernel_opens || !files.mappable.is_empty()
    }

    /// The files with a read-write handle. If the kernel opens files alone, further files may be mapped.
    pub(crate) fn mappable(&self) -> BTreeSet<u64> {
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

/// How many descriptors stay open without a handle.
const CACHED_MAX: usize = 128;
/// How many of them one open closes, because it holds the lock of the tree.
const TRIMMED_MAX: usize = 4;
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

    #[test]
    fn the_cache_keeps_a_written_file_and_a_failed_sync() {
        let (opened, fd) =
            (Opened::default(), Arc::new(OwnedFd::from(tempfile::tempfile().unwrap())));
        opened.leave_opens_to_kernel();
        for id in [2, 3, 4] {
            opened.insert(id, AccessMode::Write, fd.clone(), 0);
        }
        opened.record_sync(3, Err(Errno::IO)).unwrap_err();
        [3, 4].into_iter().for_each(|id| opened.on_writer_closed(id));

        (10..1000).for_each(|id| opened.insert(id, AccessMode::Read, fd.clone(), 0));
        assert_eq!([2, 3, 4].map(|id| opened.file(id).is_ok()), [true, true, false]);
        assert_eq!(opened.record_sync(3, Ok(())), Err(Errno::IO));
        assert!(opened.count() <= CACHED_MAX + 3);
    }
}
