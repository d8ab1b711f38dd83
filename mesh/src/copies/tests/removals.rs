//! Lists each place on a board that deletes a tree of files. The data of a service must go through
//! [`Aside`](crate::copies::aside::Aside) first, so a new place needs a reason here.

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
    ("containers/src/pages.rs", 2, "outdated memory"),
    ("containers/src/plan.rs", 1, "files of containers that are not kept"),
    ("containers/src/root.rs", 1, "after `Volumes::set_aside`"),
    ("containers/src/volumes.rs", 1, "an incomplete new volume"),
    ("shim/src/run_folder.rs", 1, "sockets"),
    ("src/board/revisions.rs", 1, "revisions of removed services"),
    ("src/copies/folder/links.rs", 1, "a marker"),
    ("src/copies/folder/notes.rs", 2, "markers"),
    ("src/copies/folder/preserve.rs", 1, "a marker"),
    ("src/copies/mirror.rs", 3, "copies of stored states; after `before_replacing`"),
    ("src/copies/snapshots.rs", 1, "copies of stored states; after `before_replacing`"),
    ("src/copies/store_worker.rs", 1, "after `retire_store`"),
    ("src/copies/uploads.rs", 1, "an upload, whose source stays"),
    ("src/hosted/state.rs", 1, "the service has written its next state"),
    ("src/mesh/memory.rs", 1, "a temporary board"),
    ("src/orders/revisions/mounted.rs", 1, "a part of a download"),
    ("src/runtime/containers/images/seeds.rs", 3, "after `Volumes::set_aside`"),
    ("src/runtime/containers/preserve.rs", 3, "markers, texts of the order, empty folders"),
    ("src/runtime/drills/sandbox.rs", 1, "the copy of a drill"),
    ("src/runtime/jobs/reads.rs", 1, "copies that a job has read"),
    ("src/runtime/processes.rs", 1, "files of containers that are not kept"),
];

#[test]
fn no_new_code_deletes_a_tree_without_setting_it_aside() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut waiting, mut found) = (FOLDERS.map(|it| root.join(it)).to_vec(), BTreeMap::new());
    while let Some(path) = waiting.pop() {
        if path.file_stem().unwrap() == "tests" || path.ends_with(GATE) {
            continue;
        }
        if let Ok(all) = fs::read_dir(&path) {
            waiting.extend(all.map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("\nmod tests {").next().unwrap();
            let count: usize = CALLS.iter().map(|call| code.matches(call).count()).sum();
            found.insert(path.strip_prefix(root).unwrap().display().to_string(), count);
        }
    }
    found.retain(|file, count| {
        *count != ALLOWED.iter().find(|it| it.0 == file).map_or(0, |it| it.1)
    });
    assert!(found.is_empty(), "use `Aside`, or give the reason in `ALLOWED`: {found:?}");
}
