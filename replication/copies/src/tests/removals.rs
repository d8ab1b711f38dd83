//! Lists each place on a board that deletes or replaces files. The data of a service must go through
//! [`Aside`](crate::aside::Aside) first, so a new place needs a reason here.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const FOLDERS: [&str; 4] =
    ["mesh/src", "replication/copies/src", "mesh/containers/src", "mesh/shim/src"];
const CALLS: [&str; 2] = ["remove_tree", "remove_dir_all"];
/// The module that sets data aside, and prunes it.
const GATE: &str = "replication/copies/src/aside.rs";

/// The file, its number of calls, and why they lose no data.
const ALLOWED: &[(&str, usize, &str)] = &[
    ("mesh/containers/src/memory.rs", 2, "work files of CRIU"),
    ("mesh/containers/src/memory/probe.rs", 1, "work files of CRIU"),
    ("mesh/containers/src/memory/saved.rs", 3, "outdated memory"),
    ("mesh/containers/src/mounts.rs", 1, "a mount point after its unmount"),
    ("mesh/containers/src/one_off.rs", 1, "files of a container that is not kept"),
    ("mesh/containers/src/pages.rs", 2, "outdated memory"),
    ("mesh/containers/src/partial_restart.rs", 1, "the bundle of a container that has ended"),
    ("mesh/containers/src/plan.rs", 1, "files of containers that are not kept"),
    ("mesh/containers/src/probe.rs", 2, "files of the test container"),
    ("mesh/containers/src/root.rs", 1, "after `Volumes::set_aside`"),
    ("mesh/containers/src/volumes.rs", 1, "an incomplete new volume"),
    ("mesh/shim/src/file_server.rs", 1, "records of an ended log in memory"),
    ("mesh/shim/src/run_folder.rs", 1, "sockets"),
    ("mesh/src/board/revisions.rs", 1, "revisions of removed services"),
    ("replication/copies/src/folder/links.rs", 1, "a marker"),
    ("replication/copies/src/folder/notes.rs", 2, "markers"),
    ("replication/copies/src/folder.rs", 1, "a marker"),
    ("replication/copies/src/layout.rs", 1, "a marker"),
    ("replication/copies/src/manifests.rs", 2, "empty stores"),
    (
        "replication/copies/src/in_place/open.rs",
        4,
        "parts of a volume that no state needs; no live folder",
    ),
    ("replication/copies/src/legacy.rs", 1, "incomplete copies, and replaced links"),
    (
        "replication/copies/src/in_place/trash.rs",
        2,
        "copies of stored states; folders that it has taken",
    ),
    ("replication/copies/src/storage.rs", 1, "after `retire_store`"),
    (
        "replication/copies/src/relocation.rs",
        5,
        "incomplete copies, and originals after their move",
    ),
    (
        "mesh/src/runtime/containers/layers.rs",
        2,
        "files of a container that is created again, or has left",
    ),
    ("replication/copies/src/downgrade.rs", 1, "old logs, which that release cannot use"),
    ("replication/copies/src/kept/old_logs.rs", 1, "a history that is turned off"),
    ("replication/copies/src/uploads.rs", 1, "an upload, whose source stays"),
    ("mesh/src/hosted/state.rs", 1, "the service has written its next state"),
    ("mesh/src/mesh/memory.rs", 1, "a temporary board"),
    ("mesh/src/orders/commands/mounted.rs", 1, "a part of a download"),
    ("mesh/src/runtime/containers/images/seeds.rs", 3, "after `Volumes::set_aside`"),
    ("mesh/src/runtime/containers/preserve.rs", 3, "markers, texts of the order, empty folders"),
    ("mesh/src/runtime/containers/preserve/edits.rs", 9, "listings, unpacked edits, and old undos"),
    ("mesh/src/runtime/drills/sandbox.rs", 1, "the copy of a drill"),
    ("mesh/src/runtime/jobs/reads.rs", 1, "copies that a job has read"),
    ("mesh/src/runtime/processes.rs", 1, "files of containers that are not kept"),
];

/// The code that works in the folders and stores of services.
const DATA_FOLDERS: [&str; 6] = [
    "mesh/src/agent/remote",
    "mesh/src/agent/services",
    "replication/copies/src",
    "mesh/src/hosted",
    "mesh/src/runtime",
    "mesh/containers/src",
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
    ("mesh/containers/src/devices.rs", 2, "the description for runc"),
    ("mesh/containers/src/exec.rs", 1, "a work file"),
    ("mesh/containers/src/memory.rs", 1, "a marker"),
    ("mesh/containers/src/mounts/targets.rs", 1, "a file where the kernel needs a folder"),
    ("mesh/containers/src/one_off.rs", 1, "the description for runc"),
    ("mesh/containers/src/pages.rs", 1, "outdated memory"),
    ("mesh/containers/src/partial_restart.rs", 1, "a marker"),
    ("mesh/containers/src/plan.rs", 1, "work files"),
    ("mesh/containers/src/reports.rs", 8, "reports"),
    ("mesh/containers/src/root.rs", 2, "files that docker also replaces"),
    ("mesh/containers/src/runc.rs", 3, "work files of runc"),
    ("mesh/containers/src/signs.rs", 1, "a marker"),
    ("mesh/containers/src/texts.rs", 3, "texts of the order; edited ones are set aside"),
    ("mesh/containers/src/volumes.rs", 1, "a new volume gets its name"),
    ("replication/copies/src/storage/size.rs", 1, "a marker"),
    ("replication/copies/src/kept/old_logs.rs", 2, "old logs, which no present data needs"),
    (
        "replication/copies/src/fetch/in_place/space.rs",
        2,
        "the log of an outdated copy that is not ready",
    ),
    (
        "replication/copies/src/worker/start.rs",
        5,
        "after `before_replacing`; writes that were not committed",
    ),
    (
        "replication/copies/src/worker/fallback.rs",
        1,
        "kept memory: newer files are set aside or stored",
    ),
    ("replication/copies/src/folder/links.rs", 1, "a marker"),
    ("replication/copies/src/site.rs", 1, "a store moves into `Aside`"),
    ("replication/copies/src/worker/preserve.rs", 2, "moves into `Aside`; a link"),
    (
        "replication/copies/src/worker/preserve/removal.rs",
        4,
        "its note; links in a store that is set aside",
    ),
    ("replication/copies/src/manifests.rs", 3, "the store moves; a damaged store gets a new name"),
    (
        "replication/copies/src/in_place/open.rs",
        1,
        "parts of a volume that no state needs; no live folder",
    ),
    ("replication/copies/src/in_place/place.rs", 2, "after `set_aside_unless_older`"),
    (
        "replication/copies/src/storage/given.rs",
        1,
        "an upload becomes the first volume of its instance",
    ),
    ("replication/copies/src/kept/losses.rs", 1, "a marker"),
    ("replication/copies/src/in_place/shared.rs", 1, "a marker"),
    ("replication/copies/src/in_place/tainted.rs", 1, "a marker"),
    ("replication/copies/src/legacy.rs", 1, "a link"),
    ("replication/copies/src/state/limit.rs", 1, "a marker"),
    (
        "replication/copies/src/in_place/trash.rs",
        1,
        "after `before_replacing` or `is_folder_outdated`",
    ),
    ("replication/copies/src/serve/legacy/spool.rs", 1, "a temporary file"),
    ("replication/copies/src/storage.rs", 1, "retention"),
    ("replication/copies/src/storage/undo_states.rs", 2, "records of kept states"),
    ("replication/copies/src/uploads/in_place.rs", 1, "a complete upload gets its name"),
    ("mesh/src/hosted/state.rs", 1, "the service has written its next state"),
    ("mesh/src/runtime/clone.rs", 1, "a marker"),
    ("mesh/src/runtime/containers/blobs/fetch.rs", 1, "a part of a download"),
    ("mesh/src/runtime/containers/fallback.rs", 1, "a marker"),
    ("mesh/src/runtime/containers/layers.rs", 2, "a marker"),
    ("mesh/src/runtime/containers/partial_restart.rs", 1, "a work file"),
    ("replication/copies/src/relocation.rs", 2, "after `set_leftovers_aside` and a synced copy"),
    ("mesh/src/runtime/containers/images/seeds.rs", 1, "after `Volumes::set_aside`"),
    ("mesh/src/runtime/containers/preserve.rs", 1, "after `Aside::write`"),
    (
        "mesh/src/runtime/containers/preserve/edits.rs",
        6,
        "records; files that are set aside or in an undo",
    ),
    ("mesh/src/runtime/drills/failure.rs", 2, "the result of a drill"),
    ("replication/copies/src/drill/fork/files.rs", 3, "the fork of a drill"),
    ("replication/copies/src/drill/fork/fuse.rs", 2, "the fork of a drill"),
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
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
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
