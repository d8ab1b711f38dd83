//! A flat folder that is only read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_replication::vfs::{Listed, Vfs, VfsFile};

#[derive(Debug)]
pub(super) struct ReadOnly {
    folder: PathBuf,
    held: BTreeMap<String, Arc<File>>,
}

#[derive(Debug)]
struct Opened(Arc<File>);

impl ReadOnly {
    /// Opens up to `held_max` files at once, so that they stay readable.
    pub(super) fn new(folder: &Path, held_max: usize) -> io::Result<Self> {
        let mut disk = Self { folder: folder.to_owned(), held: BTreeMap::new() };
        for Listed { name, .. } in disk.list("")?.into_iter().rev().take(held_max) {
            disk.held.extend(File::open(folder.join(&name)).map(|file| (name, Arc::new(file))));
        }
        Ok(disk)
    }
}

impl Vfs for ReadOnly {
    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Opened(match self.held.get(path) {
            Some(file) => file.clone(),
            None => Arc::new(File::open(self.folder.join(path))?),
        })))
    }

    fn list(&self, _: &str) -> io::Result<Vec<Listed>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if let (Ok(name), Ok(status)) = (entry.file_name().into_string(), entry.metadata()) {
                all.push(Listed { name, folder: status.is_dir(), len_bytes: status.len() });
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn VfsFile>> {
        refused()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        refused()
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        refused()
    }

    fn remove_folder(&self, _: &str) -> io::Result<()> {
        refused()
    }

    fn sync_folder(&self, _: &str) -> io::Result<()> {
        refused()
    }
}

impl VfsFile for Opened {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn write_at(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        refused()
    }

    fn sync(&mut self) -> io::Result<()> {
        refused()
    }
}

fn refused<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}
