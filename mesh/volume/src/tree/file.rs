//! An open file of pages, with a bounded cache.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::{fmt, mem};

use hedgerow_replication::vfs::VfsFile;

use super::lock;
use super::page::{Link, Page};
use crate::{Error, Result};

pub(super) struct PageFile {
    file: Mutex<Box<dyn VfsFile>>,
    cache: Mutex<Cache>,
}

/// Pages by offset. When `recent` is full it replaces `older`, which drops the pages that nobody used meanwhile.
#[derive(Default)]
struct Cache {
    recent: BTreeMap<u64, Arc<Page>>,
    recent_bytes: usize,
    older: BTreeMap<u64, Arc<Page>>,
}

impl PageFile {
    pub(super) fn new(file: Box<dyn VfsFile>) -> Arc<Self> {
        Arc::new(Self { file: Mutex::new(file), cache: Mutex::default() })
    }

    pub(super) fn page(&self, link: Link) -> Result<Arc<Page>> {
        let mut cache = lock(&self.cache);
        if let Some(page) = cache.recent.get(&link.offset).filter(|page| page.hash == link.hash) {
            return Ok(page.clone());
        }
        let page = match cache.older.remove(&link.offset).filter(|page| page.hash == link.hash) {
            Some(page) => page,
            None => Arc::new(self.load(link)?),
        };
        if cache.recent_bytes + page.memory_bytes() > CACHE_BYTES_MAX / 2 {
            *cache = Cache { older: mem::take(&mut cache.recent), ..Cache::default() };
        }
        cache.recent_bytes += page.memory_bytes();
        cache.recent.insert(link.offset, page.clone());
        Ok(page)
    }

    /// Reads and verifies a page without the cache.
    pub(super) fn load(&self, link: Link) -> Result<Page> {
        Page::decode(&self.read(link.offset, link.bytes as usize)?, link.hash).ok_or_else(|| {
            Error::damaged(format!("the page at byte {} of the index is wrong", link.offset))
        })
    }

    pub(super) fn clear_cache(&self) {
        *lock(&self.cache) = Cache::default();
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        lock(&self.file).read_at(offset, &mut bytes).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Error::damaged("the index is too short"),
            _ => error.into(),
        })?;
        Ok(bytes)
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        Ok(lock(&self.file).write_at(offset, bytes)?)
    }

    pub(super) fn sync(&self) -> Result<()> {
        Ok(lock(&self.file).sync_data()?)
    }

    pub(super) fn len_bytes(&self) -> Result<u64> {
        Ok(lock(&self.file).len_bytes()?)
    }
}

impl fmt::Debug for PageFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageFile").finish_non_exhaustive()
    }
}

const CACHE_BYTES_MAX: usize = 6 << 20;
