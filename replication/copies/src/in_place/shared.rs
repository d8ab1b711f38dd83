//! Moves data that is set aside into a resumed service, because a copy does not fit.
//!
//! The volume begins with hard links to the files of the entry. The entry goes only when these are the state folder, so
//! an order that fails or is withdrawn loses nothing. Until then, nothing may write through the links.

use std::fs;
use std::io::{self, ErrorKind};

use hedgerow_sys::beneath::Folder;
use hedgerow_volume::Error;

use super::open::TRASH;
use crate::aside::{Aside, Entry};
use crate::error::StorageError;
use crate::in_place::InPlace;
use crate::layout::{SHARED, home};
use crate::progress::Phase;

impl InPlace<'_> {
    /// Call this when the shared files have become the state folder, before the service runs.
    pub(crate) fn finish_move(&mut self) -> Result<(), Error> {
        if let Some(entry) = self.shared_entry()? {
            let _meter = self.site.meter(Phase::Store);
            entry.remove_through(&Folder::open(home(self.site.folder()))?, TRASH)?;
        }
        Ok(self.end_sharing()?)
    }

    /// Call this before the folder gets any other use. Returns whether the volume was removed for that.
    pub(crate) fn cancel_move(&mut self) -> Result<bool, StorageError> {
        let entry = self.shared_entry().map_err(Error::from)?;
        let is_shared = entry.is_some_and(|it| it.path().exists());
        if is_shared {
            let lost = self.kept_ids()?;
            self.remove_volume()?;
            self.report_dropped(lost);
        }
        self.end_sharing().map_err(Error::from)?;
        Ok(is_shared)
    }

    fn shared_entry(&self) -> io::Result<Option<Entry>> {
        let id = match fs::read_to_string(home(self.site.folder()).join(SHARED)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        Ok(Aside::of(&self.site.service).entries().into_iter().find(|it| it.id == id))
    }

    fn end_sharing(&self) -> io::Result<()> {
        let path = home(self.site.folder());
        if !path.join(SHARED).exists() {
            return Ok(());
        }
        fs::remove_file(path.join(SHARED))?;
        Folder::open(path)?.sync()
    }
}
