//! The files of a machine.

mod memory;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

pub use self::memory::MemoryDisk;

/// One folder with plain files. A power cut may undo any change that is not synced.
pub trait Disk {
    /// The name and the length of each file.
    fn list(&self) -> io::Result<BTreeMap<String, u64>>;

    /// Fills `bytes`, or fails. After an error, their start may be filled.
    fn read_at(&self, name: &str, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Creates the file if it is missing.
    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the content of a file durable.
    fn sync(&mut self, name: &str) -> io::Result<()>;

    /// Makes all creations and removals durable.
    fn sync_folder(&mut self) -> io::Result<()>;

    fn remove(&mut self, name: &str) -> io::Result<()>;

    /// Sets the whole content of a file, atomically and durably.
    fn replace(&mut self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// The whole content of a file.
    fn read(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let length = *self.list()?.get(name).ok_or(ErrorKind::NotFound)?;
        if length > bytes_max {
            return Err(io::Error::new(ErrorKind::FileTooLarge, format!("`{name}` is too long")));
        }

        let mut bytes = vec![0; length as usize];
        self.read_at(name, 0, &mut bytes).map(|()| bytes)
    }
}

/// The files whose name is this prefix and a number, with their lengths.
pub(crate) fn numbered(files: &BTreeMap<String, u64>, prefix: &str) -> BTreeMap<u64, u64> {
    let number_of = |name: &str| {
        let digits = name.strip_prefix(prefix)?;
        digits.parse::<u64>().ok().filter(|number| number.to_string() == digits)
    };
    files.iter().filter_map(|(name, length)| Some((number_of(name)?, *length))).collect()
}

pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
