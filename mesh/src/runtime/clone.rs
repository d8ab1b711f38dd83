//! Sets aside what a clone has copied from its original.

use std::io::{self, ErrorKind};
use std::path::Path;

use hedgerow_copies::aside::{Aside, Why};
use hedgerow_copies::disk::LOST_AND_FOUND;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::places::{PLACES, data_folders};

use crate::board::home::{COPIES, FEDERATION, HOSTED, Home, KeyFile, LINEAGE, SERVICES};

impl Home {
    /// Sets the data and the identity of a [clone](Home::is_clone) aside, so that the folder can join as a new board. Does
    /// nothing in another folder. The caller holds the lock, and no service runs.
    ///
    /// # Errors
    /// Something cannot be moved. The next call continues.
    pub fn set_clone_aside(&self) -> io::Result<()> {
        if !self.is_clone() {
            return Ok(());
        }
        // The folders themselves stay, because they may lead to other disks.
        for kind in [SERVICES, COPIES, HOSTED] {
            let folder = match Folder::open(self.path().join(kind)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let names = folder.list()?.collect::<io::Result<Vec<_>>>()?;
            for name in names.iter().filter(|name| *name != LOST_AND_FOUND) {
                let text = name.to_string_lossy();
                let service = text.strip_suffix(".0").unwrap_or(&text).trim_start_matches('.');
                self.take_copied(service, (&folder, Path::new(name)), &format!("{kind}/{text}"))?;
            }
        }
        let home = Folder::open(self.path())?;
        let folders = [FEDERATION, LINEAGE, PLACES].map(|name| self.path().join(name));
        // The further disks belong to the original, so only the links go.
        let disks = data_folders(self.path()).into_iter().skip(1);
        for path in folders
            .into_iter()
            .chain(disks)
            .chain([self.key_path(KeyFile::Identity), self.journal()])
        {
            let name = path.file_name().unwrap_or_default();
            if home.has(name) {
                self.take_copied("board", (&home, Path::new(name)), &name.to_string_lossy())?;
            }
        }
        home.remove_file(self.clone_mark().file_name().unwrap_or_default())?;
        home.sync()
    }

    fn take_copied(&self, service: &str, from: (&Folder, &Path), what: &str) -> io::Result<()> {
        let why =
            Why::new("clone", format!("`{what}` of the board from which this one was cloned"));
        let aside = Aside::of(&self.path().join(SERVICES).join(service));
        aside.take(from, || from.0.make_folders(LOST_AND_FOUND, 0o700), why)
    }
}
