//! The packs of a store as they are at one moment, to read them while another process uses the store.
//!
//! A pack never changes, and stays readable as long as it is open, even if the other process removes it. So this
//! opens all packs at once. Names can be changed and removed here, as opening a store does, but only in memory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use super::{Listed, Vfs, VfsFile};

/// How often the listing is retried if a pack is added or removed meanwhile. A busy store adds one pack per second.
const ATTEMPTS: u32 = 20;

/// A disk that cannot be written. See the module documentation.
#[derive(Debug)]
pub(crate) struct ReadOnlyVfs {
    /// Packs by their paths.
    packs: Mutex<BTreeMap<String, Arc<File>>>,
}

impl ReadOnlyVfs {
    /// Opens the packs in the folders of `root`.
    pub(crate) fn of(root: &Path) -> io::Result<Self> {
        for _ in 0..ATTEMPTS {
            let names = packs_in(root)?;
            let opened: io::Result<BTreeMap<String, Arc<File>>> = names
                .iter()
                .map(|name| Ok((name.clone(), Arc::new(File::open(root.join(name))?))))
                .collect();
            match opened {
                Ok(packs) if packs_in(root)? == names => {
                    return Ok(Self { packs: Mutex::new(packs) });
                }
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Err(io::Error::new(ErrorKind::ResourceBusy, "it changes all the time"))
    }

    fn packs(&self) -> MutexGuard<'_, BTreeMap<String, Arc<File>>> {
        self.packs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The paths of all packs, ascending.
fn packs_in(root: &Path) -> io::Result<Vec<String>> {
    let mut all = Vec::new();
    for folder in fs::read_dir(root)? {
        let folder = folder?;
        let (Ok(name), true) = (folder.file_name().into_string(), folder.file_type()?.is_dir())
        else {
            continue;
        };
        for file in fs::read_dir(folder.path())? {
            let file = PathBuf::from(file?.file_name());
            if let Some(pack) =
                file.to_str().filter(|_| file.extension().is_some_and(|e| e == "pack"))
            {
                all.push(format!("{name}/{pack}"));
            }
        }
    }
    all.sort();
    Ok(all)
}

fn read_only() -> io::Error {
    io::Error::new(ErrorKind::ReadOnlyFilesystem, "the store was opened only to be read")
}

impl Vfs for ReadOnlyVfs {
    fn create(&self, _: &str) -> io::Result<Box<dyn VfsFile>> {
        Err(read_only())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let file = self.packs().get(path).cloned().ok_or(ErrorKind::NotFound)?;
        Ok(Box::new(ReadOnlyFile(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut packs = self.packs();
        let file = packs.remove(from).ok_or(ErrorKind::NotFound)?;
        packs.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.packs().remove(path).map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        Err(read_only())
    }

    fn remove_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<Listed>> {
        let packs = self.packs();
        let split = packs.iter().filter_map(|(name, file)| Some((name.split_once('/')?, file)));
        if path.is_empty() {
            let mut folders: Vec<&str> = split.map(|((folder, _), _)| folder).collect();
            folders.dedup();
            let listed = |name: &str| Listed { name: name.to_owned(), folder: true, len_bytes: 0 };
            return Ok(folders.into_iter().map(listed).collect());
        }
        let inside = split.filter(|((folder, _), _)| *folder == path);
        inside
            .map(|((_, name), file)| {
                let len_bytes = file.metadata()?.len();
                Ok(Listed { name: name.to_owned(), folder: false, len_bytes })
            })
            .collect()
    }
}

#[derive(Debug)]
struct ReadOnlyFile(Arc<File>);

impl VfsFile for ReadOnlyFile {
    fn write_at(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(read_only())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn sync(&mut self) -> io::Result<()> {
        Err(read_only())
    }

    fn modified(&self) -> Option<SystemTime> {
        self.0.metadata().ok()?.modified().ok()
    }
}
