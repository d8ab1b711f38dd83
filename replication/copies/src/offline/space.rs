//! Measures the disk space of the states of an instance.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::layout::{GUARD, INDEX, LIMBO, STATES, STORE, home};

/// Limbo can have millions of files, and the list of states must not wait for them.
const TIME_MAX: Duration = Duration::from_secs(if cfg!(test) { 600 } else { 1 });

/// The space of the states of both kinds, without the folder that has the present files. None: unknown. Blocks.
pub fn stored_bytes(store: &Path) -> Option<u64> {
    let (begun, mut sum) = (Instant::now(), 0_u64);
    let mut waiting = vec![store.join(STATES)];
    waiting.extend([INDEX, LIMBO, GUARD, STORE].map(|name| home(store).join(name)));
    while let Some(folder) = waiting.pop() {
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            listed => listed.ok()?,
        };
        for entry in entries {
            let entry = entry.ok().filter(|_| begun.elapsed() < TIME_MAX)?;
            // The store removes files meanwhile.
            let Ok(status) = entry.metadata() else { continue };
            if status.is_dir() {
                waiting.push(entry.path());
            } else {
                sum = sum.saturating_add(status.len().min(status.blocks().max(1) * 512));
            }
        }
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::FOLDER;

    #[test]
    fn the_present_files_do_not_count() {
        let temp = hedgerow_testkit::temp_dir();
        let store = temp.path();
        for folder in
            [store.join(STATES).join("a"), home(store).join(LIMBO), home(store).join(FOLDER)]
        {
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("file"), "12345").unwrap();
        }
        assert_eq!(stored_bytes(store), Some(10));
    }
}
