//! Replaces the database in a data folder of PostgreSQL as a whole. A mix of two versions of its files is corrupt.
//!
//! A copy collects the new files in [`STAGING`], because only the end of the stream shows whether they are complete.
//! Settings, certificates and logs are no part of the database, and are copied as usual.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::path::Path;

use hedgerow_sys::beneath::Folder;

use super::overwritten;

/// The folder in the data folder that has the new files.
pub(super) const STAGING: &str = ".hedgerow-cp-database";
pub(super) const VERSION: &str = "PG_VERSION";
/// The server does not start without this folder, which has its control file.
const GLOBAL: &str = "global";
/// Each database has these folders.
const REQUIRED: [&str; 2] = [GLOBAL, "base"];

/// The data folder below `top`, if `path` is a part of its database.
pub(super) fn data_folder_of<'a>(top: &Folder, path: &'a Path) -> Option<&'a Path> {
    // After an interrupted replacement, some of the folders are missing.
    let is_data_folder = |folder: &&Path| {
        let has = |name: &&str| top.has(folder.join(name));
        has(&VERSION) && REQUIRED.iter().chain(&["pg_wal", "pg_xact"]).any(has)
    };
    let parts = path.ancestors().filter(|part| part.file_name().is_some_and(is_part));
    parts.filter_map(Path::parent).find(is_data_folder)
}

/// Whether the new files of this data folder are a whole database.
pub(super) fn is_complete(folder: &Folder) -> bool {
    let has = |name: &&str| folder.has(Path::new(STAGING).join(name));
    REQUIRED.iter().chain(&[VERSION, "global/pg_control"]).all(has)
}

/// Saves the old database in `archive`, where the data folder is named `path`, and puts the new one in its place.
///
/// [`GLOBAL`] goes first and comes last, so the server refuses to start after an interruption.
pub(super) fn replace(folder: &Folder, archive: &File, path: &Path) -> io::Result<()> {
    let (old, new) = (parts(folder)?, folder.folder(STAGING)?);
    for name in &old {
        overwritten::save_always(archive, folder, name, &path.join(name))?;
    }
    rustix::fs::syncfs(new.open_itself()?)?;

    // Without the version, an image would take the folder for a new one.
    for name in old.iter().filter(|name| *name != VERSION) {
        folder.remove_tree(name)?;
        folder.sync()?;
    }
    for name in parts(&new)?.iter().rev() {
        new.rename(name, folder, name)?;
        folder.sync()?;
    }
    Ok(())
}

/// The names in a data folder that belong to the database, with [`GLOBAL`] first.
fn parts(folder: &Folder) -> io::Result<Vec<OsString>> {
    /// PostgreSQL has about 25.
    const PARTS_MAX: usize = 1000;

    let names = folder.list()?.filter(|name| name.as_ref().map_or(true, |name| is_part(name)));
    let mut names = names.take(PARTS_MAX + 1).collect::<io::Result<Vec<_>>>()?;
    if names.len() > PARTS_MAX {
        return Err(io::Error::other(format!("more than {PARTS_MAX} names begin with `pg_`")));
    }
    names.sort_by_key(|name| name != GLOBAL);
    Ok(names)
}

fn is_part(name: &OsStr) -> bool {
    const FILES: [&str; 4] = [VERSION, "backup_label", "postmaster.pid", "tablespace_map"];

    let name = name.to_str().unwrap_or_default();
    let is_own_folder = name.starts_with("pg_") && !name.contains('.') && name != "pg_log";
    is_own_folder || REQUIRED.contains(&name) || FILES.contains(&name)
}
