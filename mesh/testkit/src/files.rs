//! Trees of files that tests prepare and inspect.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Writes a file, and first creates the folders above it.
pub fn write_file(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// All files below a folder, at any depth. Empty if the folder does not exist.
pub fn files_below(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { [path].into() }).collect()
}
