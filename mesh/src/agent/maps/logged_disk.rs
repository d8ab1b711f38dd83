//! The state folder of the maps, with the write log. A sync also waits for the standby.

use std::collections::BTreeMap;
use std::io;

use hedgerow_files::embedded::Files;
use hedgerow_messaging::disk::{Disk, unless_missing};

use crate::board::folder_disk::FolderDisk;

const TEMPORARY: &str = ".new";

pub(super) struct LoggedDisk {
    /// Only for reads: the file server must see each change.
    pub(super) folder: FolderDisk,
    pub(super) server: Files,
}

impl Disk for LoggedDisk {
    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        self.folder.list()
    }

    fn read_at(&self, name: &str, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.folder.read_at(name, offset, bytes)
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.server.write_at(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.server.sync(name)
    }

    fn sync_folder(&mut self) -> io::Result<()> {
        self.server.sync_folder()
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.server.remove(name)
    }

    fn replace(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        unless_missing(self.remove(TEMPORARY))?;
        self.write_at(TEMPORARY, 0, bytes)?;
        self.sync(TEMPORARY)?;
        self.server.rename(TEMPORARY, name)?;
        self.sync_folder()
    }
}
