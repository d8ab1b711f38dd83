//! A folder on a disk or a share.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::PathBuf;

use bytes::Bytes;

use super::{Entry, Store, push};

#[derive(Debug)]
pub(crate) struct Folder(pub(crate) PathBuf);

impl Store for Folder {
    fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(self.0.join(folder))? {
            let entry = entry?;
            let (name, status) =
                (entry.file_name().to_string_lossy().into_owned(), fs::metadata(entry.path()).ok());
            let (bytes, modified) =
                (status.as_ref().map(|it| it.len()), status.and_then(|it| it.modified().ok()));
            push(&mut entries, Entry { name, bytes, modified })?;
        }
        Ok(entries)
    }

    fn read(&self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(self.0.join(file))?, Vec::with_capacity(length));
        file.seek(SeekFrom::Start(offset))?;
        file.take(length as u64).read_to_end(&mut bytes).map(|_| bytes)
    }

    fn write(&self, draft: &str, file: &str, bytes: &Bytes) -> io::Result<()> {
        let mut new = File::create_new(self.0.join(draft))?;
        let written = new.write_all(bytes).and_then(|()| new.sync_all());
        // SMB cannot rename an open file.
        drop(new);
        // If the removal fails, the next backup removes the file.
        written
            .and_then(|()| self.rename(draft, file))
            .inspect_err(|_| drop(self.remove(draft)))?;
        self.sync(file.rsplit_once('/').map_or("", |(folder, _)| folder))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(file))
    }

    fn create_folder(&self, folder: &str) -> io::Result<()> {
        match fs::create_dir(self.0.join(folder)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            made => made.and_then(|()| self.sync(&format!("./{folder}/.."))),
        }
    }

    fn remove_folder(&self, folder: &str) -> io::Result<()> {
        fs::remove_dir(self.0.join(folder))
    }

    /// Network shares sync by themselves, and some refuse the call.
    fn sync(&self, folder: &str) -> io::Result<()> {
        use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
        match File::open(self.0.join(folder)).and_then(|it| it.sync_all()) {
            Err(it) if matches!(it.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
            synced => synced,
        }
    }
}
