//! The steps of an installation on a real board: slots, hooks, and the files by which the program replaces itself.

mod hook;
mod program;
mod slots;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub use self::hook::run;
pub use self::program::{Launch, Programs};
pub use self::slots::{Slots, pack, pack_below};

/// Removes a file, link or folder, if it is there.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Creates or replaces a symlink, atomically and durably.
fn link(target: &Path, path: &Path) -> io::Result<()> {
    let temporary = with_suffix(path, ".hedgerow-new");
    remove(&temporary)?;
    symlink(target, &temporary)?;
    fs::rename(&temporary, path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}
