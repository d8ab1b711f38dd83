//! Measures the disk space of the files and the states of an instance.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_sys::beneath::{Folder, Status};
use hedgerow_volume::guard::HISTORY;

use crate::aside::walk;
use crate::folder::links;
use crate::layout::{FOLDER, GUARD, INDEX, LIMBO, LogFolder, RECORDING, STATES, STORE, home};

/// Further entries of a state folder share the empty name.
const NAMES_MAX: usize = 1024;
/// Limbo can have millions of files, and the list of states must not wait for them.
const TIME_MAX: Duration = Duration::from_secs(if cfg!(test) { 600 } else { 1 });

/// The space of each entry at the top of the state folder of `service`, and of the standby's folder in `store`. Blocks.
pub fn folder_bytes(store: &Path, service: &Path) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for folder in
        state_folder(store, service).into_iter().chain(Folder::open(home(store).join(FOLDER)))
    {
        for name in folder.list().into_iter().flatten().map_while(Result::ok) {
            let bytes = walk::disk_bytes(&folder, Path::new(&name));
            let name = if all.len() < NAMES_MAX { name.to_string_lossy() } else { "".into() };
            *all.entry(name.into_owned()).or_default() += bytes;
        }
    }
    all
}

/// Whether the state folder of `service` is on another disk than its `store`. Blocks.
pub fn is_on_other_disk(store: &Path, service: &Path) -> bool {
    let device = |folder: Folder| Status::of(folder).ok().map(|status| status.device);
    let stores = Folder::open(store.parent().unwrap_or(store)).ok();
    let devices = state_folder(store, service).and_then(device).zip(stores.and_then(device));
    devices.is_some_and(|(state, stores)| state != stores)
}

fn state_folder(store: &Path, service: &Path) -> Option<Folder> {
    let server = LogFolder::in_store(store).control().ok().flatten();
    match server {
        Some(server) => server.backing().ok(),
        // A call below the mount of a file server can wait for the agent.
        None if links::is_served(service) => None,
        None => links::started_in(service).and_then(|path| Folder::open_real(path).ok()),
    }
}

/// The space of the states of both kinds, without the folder that has the present files. None: unknown. Blocks.
pub fn stored_bytes(store: &Path) -> Option<u64> {
    let (begun, mut sum) = (Instant::now(), 0_u64);
    let mut waiting = vec![store.join(STATES)];
    waiting.extend([INDEX, LIMBO, GUARD, STORE, HISTORY].map(|name| home(store).join(name)));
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
                // The history has a second name of that segment.
                waiting.extend(Some(entry.path()).filter(|it| !it.ends_with(RECORDING)));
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
