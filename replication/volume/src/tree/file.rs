//! An open file of pages, with a bounded cache.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::{fmt, mem};

use hedgerow_replication::vfs::VfsFile;

use super::page::{Link, Page};
use super::{Keys, lock};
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
    /// The latest first. Most look-ups are near an earlier one, and need not start at the top.
    leaves: Vec<Leaf>,
}

/// The page that has all rows in `keys` of the tree `top`.
struct Leaf {
    top: Link,
    keys: Keys,
    page: Arc<Page>,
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

    /// The first page on the way from `top` to `key` that is not above `level`.
    pub(super) fn descend(&self, top: Link, level: u8, key: &[u8]) -> Result<Arc<Page>> {
        if let Some(page) = self.known_leaf(top, |keys| level == 0 && keys.contains(key)) {
            return Ok(page);
        }
        let (mut page, mut keys) = (self.page(top)?, Keys::all());
        while page.level() > level {
            let at = page.seek(key);
            if at > 0 {
                page.key(at).clone_into(&mut keys.start);
            }
            if let Some(end) = page.next_key(at) {
                end.clone_into(keys.end.get_or_insert_default());
            }
            page = self.page(page.children[at])?;
        }
        if level == 0 {
            let leaves = &mut lock(&self.cache).leaves;
            leaves.truncate(LEAVES_MAX - 1);
            leaves.insert(0, Leaf { top, keys, page: page.clone() });
        }
        Ok(page)
    }

    /// A recently found page at level 0 whose range of keys `fits`.
    pub(super) fn known_leaf(&self, top: Link, fits: impl Fn(&Keys) -> bool) -> Option<Arc<Page>> {
        let leaves = &mut lock(&self.cache).leaves;
        let at = leaves.iter().position(|it| it.top == top && fits(&it.keys))?;
        leaves[..=at].rotate_right(1);
        Some(leaves[0].page.clone())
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
const LEAVES_MAX: usize = 16;
