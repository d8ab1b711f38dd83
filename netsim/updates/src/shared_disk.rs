//! Disks without faults that store equal writes once, so that 100 copies of a large release fit into memory.
//!
//! A read must match one earlier write. The updater reads chunks and small files in that way.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_replication::vfs::{Listed, Vfs, VfsFile};

/// The bytes of all disks.
pub(crate) type Pool = Arc<Mutex<BTreeSet<Arc<[u8]>>>>;

#[derive(Debug)]
pub(crate) struct SharedDisk {
    pool: Pool,
    files: Mutex<BTreeMap<String, File>>,
}

#[derive(Clone, Debug)]
struct File {
    pool: Pool,
    writes: Arc<Mutex<BTreeMap<u64, Arc<[u8]>>>>,
}

impl SharedDisk {
    pub(crate) fn new(pool: &Pool) -> Self {
        Self { pool: pool.clone(), files: Mutex::default() }
    }
}

impl Vfs for SharedDisk {
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        lock(&self.files)
            .insert(path.into(), File { pool: self.pool.clone(), writes: Arc::default() });
        self.open(path)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(lock(&self.files).get(path).ok_or(ErrorKind::NotFound)?.clone()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = lock(&self.files).remove(from).ok_or(ErrorKind::NotFound)?;
        lock(&self.files).insert(to.into(), file);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        lock(&self.files).remove(path).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Listed>> {
        let listed = |(path, file): (&String, &File)| {
            let name = path.strip_prefix(folder)?.trim_start_matches('/').into();
            Some(Listed { name, folder: false, len_bytes: file.len_bytes().ok()? })
        };
        Ok(lock(&self.files).iter().filter_map(listed).collect())
    }
}

impl VfsFile for File {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut pool = lock(&self.pool);
        let shared = pool.take(bytes).unwrap_or_else(|| bytes.into());
        pool.insert(shared.clone());
        lock(&self.writes).insert(offset, shared);
        Ok(())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let writes = lock(&self.writes);
        let bytes = writes.get(&offset).filter(|bytes| bytes.len() == into.len());
        into.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.writes).last_key_value().map_or(0, |(at, bytes)| at + bytes.len() as u64))
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
