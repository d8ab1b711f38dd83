//! Makes the edit of one file of a database an edit of all its files.
//!
//! The commits of the service may be only in its WAL. The comparison of single files would then see no conflict.

#![warn(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::database::{is_sqlite, of_sidecar, sidecars};

use crate::orders::Error;
use crate::orders::listing::shown;
use crate::remote::edits::{self, Change, Entry, Form, Live};

/// Completes the `changes` of the folder `top`. They stay in the order of their names.
pub(super) fn complete(top: &Folder, changes: Vec<Change>) -> io::Result<Vec<Change>> {
    let mut by_name: BTreeMap<PathBuf, Change> =
        changes.into_iter().map(|change| (change.new.name.clone(), change)).collect();
    let databases: BTreeSet<PathBuf> =
        by_name.keys().filter_map(|name| database_of(top, name)).map(Path::to_owned).collect();

    for database in databases {
        // SQLite builds this index again, and a mere query changes it.
        let [journal, index, wal] = sidecars(&database);
        by_name.remove(&index);

        let files = [database, journal, wal];
        if !files.iter().any(|name| by_name.contains_key(name)) {
            continue;
        }
        for name in files {
            let change = by_name.remove(&name).map_or_else(|| unchanged(top, &name), Ok)?;
            by_name.insert(name, Change { is_of_database: true, ..change });
        }
    }
    Ok(by_name.into_values().collect())
}

/// For a board before release 0.5.0, which would leave its WAL beside the new database.
pub(super) fn refuse_conflict(board: &str, changes: &[Change], live: &[Live]) -> Result<(), Error> {
    if changes.iter().zip(live).any(|(change, live)| change.is_of_database && *live == Live::Other)
    {
        let why = format!(
            "both you and the service have changed a database, and {board} would corrupt it: update that board"
        );
        return Err(Error::refused("update-first", why));
    }
    Ok(())
}

/// The files of PostgreSQL cannot be merged, not even with `--set-aside`. Each run of its server changes the control file.
pub(super) fn refuse_postgres(
    (folder, program): (&Path, &str),
    changes: &[Change],
    live: &[Live],
) -> Result<(), Error> {
    let is_conflict = |(change, live): (&Change, &Live)| {
        change.new.form == Form::File
            && change.new.name.ends_with("global/pg_control")
            && *live == Live::Other
    };
    if changes.iter().zip(live).any(is_conflict) {
        let why = format!(
            "both you and the service have changed the PostgreSQL database in {}. To keep that of the service, move yours \
             out of the folder. To replace it as a whole, use `{program} cp -a`",
            shown(folder)
        );
        return Err(Error::refused("leaves-data", why));
    }
    Ok(())
}

/// The database in this folder to which a file belongs.
fn database_of<'a>(top: &Folder, name: &'a Path) -> Option<&'a Path> {
    let database = of_sidecar(name).unwrap_or(name);
    let file = top.file(database).ok()?;

    // An encrypted database has no readable header.
    let has_sidecar =
        || database.extension().is_some() && sidecars(database).iter().any(|it| top.has(it));
    (is_sqlite(file) || has_sidecar()).then_some(database)
}

/// A change that sends a file again.
fn unchanged(top: &Folder, name: &Path) -> io::Result<Change> {
    let entry = match top.status(name) {
        Ok(status) => Entry {
            hash: edits::hash((top, name), &status),
            ..Entry::of(name, (top, name), &status)
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Entry::missing(name),
        Err(error) => return Err(error),
    };
    Ok(Change::new(entry.clone(), vec![entry]))
}
