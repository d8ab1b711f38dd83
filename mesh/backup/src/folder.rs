//! The few operations on files that every file system offers.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// The maximum number of files in one folder.
const NAMES_MAX: usize = 1 << 18;

/// A temporary file that is renamed when it is complete. Dropping it earlier removes it.
#[derive(Debug)]
pub(crate) struct NewFile {
    path: PathBuf,
    file: Option<File>,
}

impl NewFile {
    pub(crate) fn create(path: PathBuf) -> Result<Self> {
        let file = File::create_new(&path).map_err(Error::io("create", &path))?;
        Ok(Self { path, file: Some(file) })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let file = self.file.as_mut().expect("only `finish` closes the file");
        file.write_all(bytes).map_err(Error::io("write", &self.path))
    }

    /// Makes the file durable under a name that does not exist.
    pub(crate) fn finish(mut self, to: &Path) -> Result<()> {
        // SMB cannot rename an open file.
        let file = self.file.take().expect("only `finish` closes the file");
        file.sync_all().map_err(Error::io("write", &self.path))?;
        drop(file);
        let folder = to.parent().expect("every file is in the repository");
        create(folder)?;
        fs::rename(&self.path, to).map_err(Error::io("write", to))?;
        sync(folder)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        self.file = None;
        // After `finish`, the temporary file is gone. If the removal fails, the next backup removes the file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Creates a folder, but not its parents: a missing parent can mean that the disk is not mounted.
pub(crate) fn create(folder: &Path) -> Result<()> {
    match fs::create_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => {
            made.map_err(Error::io("create", folder))?;
            folder.parent().map_or(Ok(()), sync)
        }
    }
}

/// Syncs a folder. Network shares do that by themselves, and some refuse the call.
pub(crate) fn sync(folder: &Path) -> Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|it| it.sync_all()) {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Ok(())
        }
        synced => synced.map_err(Error::io("write", folder)),
    }
}

/// The sorted names in a folder; empty if the folder is missing. Skips hidden files, which file managers and NFS
/// create.
pub(crate) fn names(folder: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(Error::io("list", folder))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(Error::io("list", folder))?.file_name();
        names.extend(Some(name.to_string_lossy().into_owned()).filter(|it| !it.starts_with('.')));
        if names.len() > NAMES_MAX {
            return Err(Error::TooLarge("a folder has more than 262,144 files"));
        }
    }
    names.sort();
    Ok(names)
}

/// Whether the name has the form that this crate gives its files. Other files are ignored.
pub(crate) fn is_hex(name: &str, digits: usize) -> bool {
    name.len() == digits && name.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
}

/// The names in a folder that have this many hexadecimal digits.
pub(crate) fn hex_names(folder: &Path, digits: usize) -> Result<Vec<String>> {
    Ok(names(folder)?.into_iter().filter(|name| is_hex(name, digits)).collect())
}

/// Reads at most `bytes_max` bytes. A longer file then fails its integrity check.
pub(crate) fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(bytes_max as u64).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(Error::reading(path))
}

/// Removes a file if it is there, and returns its size.
pub(crate) fn remove(path: &Path) -> Result<u64> {
    let bytes = fs::metadata(path).map_or(0, |it| it.len());
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        removed => removed.map(|()| bytes).map_err(Error::io("remove", path)),
    }
}
