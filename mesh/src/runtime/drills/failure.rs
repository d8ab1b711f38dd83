//! The failed drill of an instance on disk. Otherwise a power cut of all boards would make a bad copy count as protected.

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::interface::io::Input;
use hedgerow_core::service::drill::Drill;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::state::table::ROWS_MAX;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::sync_folder;

const FOLDER: &str = ".hedgerow-drills";
const BYTES_MAX: u64 = 8 << 10;

fn path(instance: &Instance) -> PathBuf {
    Path::new(FOLDER).join(format!("{}.{}", instance.service, instance.ordinal))
}

/// The failure of this version, if it has one. The next drill replaces a damaged file.
pub(super) fn load(home: &Path, instance: &Instance, order: SpecHash) -> Option<Drill> {
    let (failed, drill) = read(home, instance)?;
    (failed == order).then_some(drill)
}

fn read(home: &Path, instance: &Instance) -> Option<(SpecHash, Drill)> {
    let bytes = Folder::open(home).ok()?.read(path(instance), BYTES_MAX).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// All failures, for a node that starts. Blocks.
pub(crate) fn stored_failures(home: &Path) -> Vec<Input> {
    let Ok(folder) = Folder::open(home.join(FOLDER)) else { return Vec::new() };
    let names = folder.list().into_iter().flatten().flatten().take(ROWS_MAX);
    let inputs = names.filter_map(|name| {
        let instance = Instance::with_ordinal(name.to_str()?)?;
        let (order, Drill { node, .. }) = read(home, &instance)?;
        Some(Input::StoredDrillFailure { node, order, ordinal: instance.ordinal })
    });
    inputs.collect()
}

/// Stores a failure. Any other result removes it.
pub(super) fn save(
    home: &Path,
    instance: &Instance,
    order: SpecHash,
    drill: &Drill,
) -> io::Result<()> {
    let folder = Folder::open(home)?;
    if drill.has_failed() {
        folder.make_folders(FOLDER, 0o700)?;
        sync_folder(&home.join(FOLDER))?;
        return folder.replace(path(instance), &serde_json::to_vec(&(order, drill))?, 0o600);
    }
    match folder.remove_file(path(instance)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_folder(&home.join(path(instance)))),
    }
}

/// Removes the failures of all other instances. A service that is created again with the same file has other data.
pub(crate) fn retain_failures(home: &Path, exists: impl Fn(&Instance) -> bool) {
    let Ok(folder) = Folder::open(home.join(FOLDER)) else { return };
    for name in folder.list().into_iter().flatten().flatten() {
        if name.to_str().and_then(Instance::with_ordinal).is_some_and(|it| !exists(&it)) {
            // If the file stays, the first drill of the new service replaces it.
            let _ = folder.remove_file(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::Text;
    use hedgerow_core::base::id::Keypair;

    use super::*;

    #[test]
    fn a_failure_holds_for_its_version_until_a_drill_passes() {
        let (home, node) = (tempfile::tempdir().unwrap(), Keypair::from_seed(&[1; 32]).public());
        let instance = Instance { service: Text::capped("db"), ordinal: 0 };
        for fault in ["", "exit code 7", ""] {
            let drill = Drill { node, at: 1, took_ms: 1, fault: Text::capped(fault) };
            save(home.path(), &instance, [1; 32], &drill).unwrap();
            assert_eq!(
                load(home.path(), &instance, [1; 32]),
                Some(drill).filter(Drill::has_failed)
            );
            assert_eq!(load(home.path(), &instance, [2; 32]), None);
            let input = Input::StoredDrillFailure { node, order: [1; 32], ordinal: 0 };
            assert_eq!(stored_failures(home.path()).pop(), (!fault.is_empty()).then_some(input));
        }
    }
}
