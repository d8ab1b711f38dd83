//! Lists each place on a board that deletes or replaces files. The data of a service must go through
//! [`Aside`](crate::aside::Aside) first, so a new place needs a reason here.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const FOLDERS: [&str; 3] = ["src", "containers/src", "shim/src"];
const CALLS: [&str; 2] = ["remove_tree", "remove_dir_all"];
/// The module that sets data aside, and prunes it.
const GATE: &str = "src/copies/aside.rs";

/// The file, its number of calls, and why they lose no data.
const ALLOWED: &[(&str, usize, &str)] = &[
    ("containers/src/memory.rs", 2, "work files of CRIU"),
    ("containers/src/memory/probe.rs", 1, "work files of CRIU"),
    ("containers/src/memory/saved.rs", 3, "outdated memory"),
    ("containers/src/mounts.rs", 1, "a mount point after its unmount"),
    ("containers/src/one_off.rs", 1, "files of a container that is not kept"),
    ("containers/src/pages.rs", 2, "outdated memory"),
    ("containers/src/plan.rs", 1, "files of containers that are not kept"),
    ("containers/src/probe.rs", 2, "files of the test container"),
    ("containers/src/root.rs", 1, "after `Volumes::set_aside`"),
    ("containers/src/volumes.rs", 1, "an incomplete new volume"),
    ("shim/src/run_folder.rs", 1, "sockets"),
    ("src/board/revisions.rs", 1, "revisions of removed services"),
    ("src/copies/folder/links.rs", 1, "a marker"),
    ("src/copies/folder/notes.rs", 2, "markers"),
    ("src/copies/folder/preserve.rs", 1, "a marker"),
    ("src/copies/in_place.rs", 3, "a marker; empty stores"),
    ("src/copies/in_place/open.rs", 4, "parts of a volume that no state needs; no live folder"),
    ("src/copies/legacy.rs", 1, "incomplete copies, and replaced links"),
    ("src/copies/outdated.rs", 2, "copies of stored states; folders that it has taken"),
    ("src/copies/store_worker.rs", 1, "after `retire_store`"),
    ("src/copies/uploads.rs", 1, "an upload, whose source stays"),
    ("src/hosted/state.rs", 1, "the service has written its next state"),
    ("src/mesh/memory.rs", 1, "a temporary board"),
    ("src/orders/revisions/mounted.rs", 1, "a part of a download"),
    ("src/runtime/containers/images/seeds.rs", 3, "after `Volumes::set_aside`"),
    ("src/runtime/containers/preserve.rs", 3, "markers, texts of the order, empty folders"),
    ("src/runtime/containers/preserve/edits.rs", 9, "listings, unpacked edits, and old undos"),
    ("src/runtime/drills/sandbox.rs", 1, "the copy of a drill"),
    ("src/runtime/jobs/reads.rs", 1, "copies that a job has read"),
    ("src/runtime/processes.rs", 1, "files of containers that are not kept"),
];

/// The code that works in the folders and stores of services.
const DATA_FOLDERS: [&str; 6] = [
    "src/agent/remote",
    "src/agent/services",
    "src/copies",
    "src/hosted",
    "src/runtime",
    "containers/src",
];
/// These remove or replace a file, a state folder, or stored states.
const REPLACING_CALLS: [&str; 7] = [
    "remove_file",
    "rename(",
    "set_len(0)",
    "place.put()",
    ".write_state(",
    "put_in_place(",
    ".gc(",
];
const ALLOWED_TO_REPLACE: &[(&str, usize, &str)] = &[
    ("containers/src/devices.rs", 2, "the description for runc"),
    ("containers/src/exec.rs", 1, "a work file"),
    ("containers/src/memory.rs", 1, "a marker"),
    ("containers/src/mounts/targets.rs", 1, "a file where the kernel needs a folder"),
    ("containers/src/one_off.rs", 1, "the description for runc"),
    ("containers/src/pages.rs", 1, "outdated memory"),
    ("containers/src/plan.rs", 1, "work files"),
    ("containers/src/reports.rs", 7, "reports"),
    ("containers/src/root.rs", 2, "files that docker also replaces"),
    ("containers/src/runc.rs", 3, "work files of runc"),
    ("containers/src/signs.rs", 1, "a marker"),
    ("containers/src/texts.rs", 3, "texts of the order; edited ones are set aside"),
    ("containers/src/volumes.rs", 1, "a new volume gets its name"),
    ("src/copies/emptied.rs", 1, "a marker"),
    ("src/copies/fetch/in_place/space.rs", 2, "the log of an outdated copy that is not ready"),
    ("src/copies/folder.rs", 5, "after `before_replacing`; writes that were not committed"),
    ("src/copies/folder/fallback.rs", 1, "kept memory: newer files are set aside or stored"),
    ("src/copies/folder/links.rs", 1, "a marker"),
    ("src/copies/folder/preserve.rs", 3, "moves into `Aside`; a link"),
    ("src/copies/folder/preserve/volume.rs", 1, "links in a store that is set aside"),
    ("src/copies/in_place.rs", 1, "the store moves"),
    ("src/copies/in_place/open.rs", 1, "parts of a volume that no state needs; no live folder"),
    ("src/copies/in_place/place.rs", 2, "after `set_aside_unless_older`"),
    ("src/copies/in_place/given.rs", 1, "an upload becomes the first volume of its instance"),
    ("src/copies/in_place/losses.rs", 1, "a marker"),
    ("src/copies/in_place/shared.rs", 1, "a marker"),
    ("src/copies/in_place/tainted.rs", 1, "a marker"),
    ("src/copies/legacy.rs", 1, "a link"),
    ("src/copies/limit.rs", 1, "a marker"),
    ("src/copies/outdated.rs", 1, "after `before_replacing` or `is_folder_outdated`"),
    ("src/copies/spool.rs", 1, "a temporary file"),
    ("src/copies/store_worker.rs", 3, "retention; a damaged store gets a new name"),
    ("src/copies/undo/catalog.rs", 2, "records of kept states"),
    ("src/copies/uploads/in_place.rs", 1, "a complete upload gets its name"),
    ("src/hosted/state.rs", 1, "the service has written its next state"),
    ("src/runtime/clone.rs", 1, "a marker"),
    ("src/runtime/containers/blobs/fetch.rs", 1, "a part of a download"),
    ("src/runtime/containers/fallback.rs", 1, "a marker"),
    ("src/runtime/containers/images/seeds.rs", 1, "after `Volumes::set_aside`"),
    ("src/runtime/containers/preserve.rs", 1, "after `Aside::write`"),
    (
        "src/runtime/containers/preserve/edits.rs",
        6,
        "records; files that are set aside or in an undo",
    ),
    ("src/runtime/drills/failure.rs", 2, "the result of a drill"),
    ("src/runtime/drills/fork/files.rs", 3, "the fork of a drill"),
    ("src/runtime/drills/fork/fuse.rs", 2, "the fork of a drill"),
];

#[test]
fn no_new_code_deletes_a_tree_without_setting_it_aside() {
    assert_listed(&FOLDERS, &CALLS, ALLOWED);
}

#[test]
fn no_new_code_replaces_a_file_or_a_state_without_setting_it_aside() {
    assert_listed(&DATA_FOLDERS, &REPLACING_CALLS, ALLOWED_TO_REPLACE);
}

fn assert_listed(folders: &[&str], calls: &[&str], allowed: &[(&str, usize, &str)]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut waiting, mut found) =
        (Vec::from_iter(folders.iter().map(|it| root.join(it))), BTreeMap::new());
    while let Some(path) = waiting.pop() {
        if path.file_stem().unwrap() == "tests" || path.ends_with(GATE) {
            continue;
        }
        if let Ok(all) = fs::read_dir(&path) {
            waiting.extend(all.map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("\nmod tests {").next().unwrap();
            let count: usize = calls.iter().map(|call| code.matches(call).count()).sum();
            found.insert(path.strip_prefix(root).unwrap().display().to_string(), count);
        }
    }
    found.retain(|file, count| {
        *count != allowed.iter().find(|it| it.0 == file).map_or(0, |it| it.1)
    });
    assert!(found.is_empty(), "use `Aside`, or give the reason in this file: {found:?}");
}
