//! Replaces the database in a data folder of PostgreSQL as a whole. A mix of two versions of its files is corrupt.
//!
//! A copy collects the new files in [`STAGING`], because only the end of the stream shows whether they are complete.
//! Settings, certificates and logs are no part of the database, and are copied as usual.

use std::ffi::OsStr;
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
/// The names that belong to the database. Users keep folders such as `pg_dumps` beside them.
const PARTS: [&str; 23] = [
    GLOBAL,
    "base",
    VERSION,
    "backup_label",
    "postmaster.pid",
    "tablespace_map",
    "pg_clog",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_multixact",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
    "pg_xlog",
];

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
    let (old, new) = (parts(folder), folder.folder(STAGING)?);
    for name in &old {
        overwritten::save_always(archive, folder, name, &path.join(name))?;
    }
    rustix::fs::syncfs(new.open_itself()?)?;

    // Without the version, an image would take the folder for a new one.
    for name in old.iter().filter(|name| **name != VERSION) {
        folder.remove_tree(name)?;
        folder.sync()?;
    }
    for name in parts(&new).iter().rev() {
        new.rename(name, folder, name)?;
        folder.sync()?;
    }
    Ok(())
}

/// The names in a data folder that belong to the database, with [`GLOBAL`] first.
fn parts(folder: &Folder) -> Vec<&'static OsStr> {
    PARTS.into_iter().filter(|name| folder.has(name)).map(OsStr::new).collect()
}

fn is_part(name: &OsStr) -> bool {
    name.to_str().is_some_and(|name| PARTS.contains(&name))
}
