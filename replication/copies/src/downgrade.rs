//! Prepares the stores of a board for release 0.4.0, which cannot read compressed packs and logs.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use hedgerow_replication::log;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::layout::COPIES;
use hedgerow_volume::volume::Volume;

use crate::aside::{self, STORE_REASON};
use crate::folder::identity::is_empty;
use crate::layout::{INDEX, LogFolder, home};
use crate::site::unless_missing;

/// The folders of all stores in a data folder, also of those that are set aside.
pub fn stores(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = folders_in(&data.join(COPIES))?;
    let set_aside = aside::entries(data).into_iter();
    for path in set_aside.filter(|it| it.note.why.reason == STORE_REASON).map(|it| it.path()) {
        all.extend(if path.ends_with(COPIES) { folders_in(&path)? } else { vec![path] });
    }
    Ok(all)
}

fn folders_in(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = unless_missing(fs::read_dir(parent))?.into_iter().flatten();
    let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    Ok(paths.into_iter().filter(|path| path.is_dir()).collect())
}

/// Whether the file server of this store still runs. It removes packs when the disk is full.
pub fn is_served(store: &Path) -> bool {
    LogFolder::in_store(store).control().is_ok_and(|server| server.is_some())
}

/// Decompresses the older states and the received log of a store. Neither an agent nor a file server may run.
pub fn decompress(store: &Path) -> Result<(), Box<dyn Error>> {
    let (index, inbox) = (home(store).join(INDEX), LogFolder::in_store(store).inbox());
    if index.try_exists()? && !is_empty(&index) {
        Volume::decompress(Arc::new(OsVfs::at(index)))?;
    }
    // That release would never remove these logs.
    unless_missing(fs::remove_dir_all(LogFolder::in_store(store).history()))?;
    if inbox.try_exists()? {
        log::decompress(&OsVfs::at(inbox))?;
    }
    Ok(())
}
