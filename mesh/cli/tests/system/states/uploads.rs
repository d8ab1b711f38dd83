//! A command uploads states (snapshots of a service's data), images and imported files to a mesh.

use std::fs::{self, File};
use std::io::{Cursor, Read};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hedgerow::orders::{InitialState, OpenPart, Part, Restored};
use hedgerow_replication::chunk::MemChunks;
use hedgerow_testkit::{Board, until, write_file};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::process::geteuid;
use tokio::runtime::Runtime;

use super::{NOTES, current, download, run, state};
use crate::harness::loopback::{mesh_of, own_network, save_image_with};
use crate::harness::orders::{orders, orders_after};
use crate::harness::program::HEDGEROW;

const UPLOADS: &str = ".hedgerow-uploads";
const ON_GUEST: [&str; 2] = ["--constraint", "node.hostname == guest"];

fn with(states: &[InitialState]) -> Restored {
    let mut restored = Restored::default();
    restored.states = states.to_vec();
    restored
}

fn starts(board: &Board, instance: &str) -> String {
    fs::read_to_string(state(board, instance, "").with_file_name("starts")).unwrap_or_default()
}

fn uploads(board: &Board) -> usize {
    fs::read_dir(board.home.join(UPLOADS)).map_or(0, Iterator::count)
}

/// A mesh of one board that is named like the guest of the next mesh.
fn old_board() -> Board {
    let mut board = Board::new(HEDGEROW);
    board.json(&["init", "old"]);
    board.up("guest");
    board
}

#[test]
fn shards_begin_in_a_new_mesh_with_their_states_and_a_second_restore_sets_their_files_aside() {
    let (runtime, old) = (Runtime::new().unwrap(), old_board());
    run(&old, &NOTES.replace("state = ", "shards = 2\nstate = "), &ON_GUEST);
    let file = state(&old, "notes", "word");
    fs::write(&file, "zero").unwrap();
    fs::write(state(&old, "notes.1", "word"), "one").unwrap();
    let owner = if geteuid().is_root() { 70 } else { geteuid().as_raw() };
    chown(&file, Some(owner), None).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o604)).unwrap();
    let has_attributes = setxattr(&file, "user.kind", b"note", XattrFlags::empty()).is_ok();
    fs::hard_link(&file, state(&old, "notes", "twin")).unwrap();
    symlink("word", state(&old, "notes", "link")).unwrap();
    let (revision, states) = runtime.block_on(async {
        let orders = orders(&old);
        let first = download(current(&orders, "notes").await, 0).await;
        let second = download(current(&orders, "notes.1").await, 1).await;
        (orders.present_revision("notes").await.unwrap(), [first, second])
    });
    drop(old);

    // The founder gets the uploads, and the guest the shards.
    let founder = Board::founder(HEDGEROW);
    let (guest, orders) = (Board::joined(&founder, "guest"), orders(&founder));
    let mut broken = states.clone();
    broken[1].chunks = Arc::new(MemChunks::default());
    let error = runtime.block_on(orders.restore_revision(&revision, &with(&broken))).unwrap_err();
    assert_eq!((error.code(), founder.ps().as_array().unwrap().len()), ("unreadable", 0));

    runtime.block_on(orders.restore_revision(&revision, &with(&states))).unwrap();
    until("both have started", || {
        ["notes", "notes.1"].into_iter().all(|name| !starts(&guest, name).is_empty())
    });
    assert_eq!([starts(&guest, "notes"), starts(&guest, "notes.1")], ["[zero]\n", "[one]\n"]);
    let file = state(&guest, "notes", "word");
    let found = file.metadata().unwrap();
    assert_eq!((found.uid(), found.mode() & 0o777, found.nlink()), (owner, 0o604, 2));
    assert_eq!(fs::read_link(state(&guest, "notes", "link")).unwrap().as_os_str(), "word");
    assert!(!has_attributes || getxattr(&file, "user.kind", &mut [0; 4]) == Ok(4));

    fs::write(&file, "later").unwrap();
    runtime.block_on(orders.restore_revision(&revision, &with(&states[..1]))).unwrap();
    until("it has started again", || starts(&guest, "notes").lines().count() == 2);
    assert_eq!(
        [starts(&guest, "notes"), starts(&guest, "notes.1")],
        ["[zero]\n[zero]\n", "[one]\n"]
    );
    let aside = guest.json(&["prune", "--dry-run", "--board", "guest"])["items"][0].clone();
    let kept = fs::read_to_string(format!("{}/word", aside["path"].as_str().unwrap()));
    assert_eq!((&aside["reason"], &*kept.unwrap()), (&"restored".into(), "later"));
}

#[test]
fn a_service_waits_for_a_missing_upload_and_used_uploads_are_removed() {
    let (runtime, mut founder) = (Runtime::new().unwrap(), Board::founder(HEDGEROW));
    let (guest, orders) = (Board::joined(&founder, "guest"), orders(&founder));
    run(&founder, NOTES, &ON_GUEST);
    fs::write(state(&guest, "notes", "word"), "saved").unwrap();
    let revision = runtime.block_on(orders.present_revision("notes")).unwrap();
    let states = [runtime.block_on(async { download(current(&orders, "notes").await, 0).await })];
    founder.json(&["rm", "notes"]);
    let before = starts(&guest, "notes");

    // The master refuses the order, so the upload is never used.
    let mut refused = revision.clone();
    refused.spec.name = "unused".try_into().unwrap();
    refused.spec.labels =
        vec![("no".try_into().unwrap(), "board".try_into().unwrap())].try_into().unwrap();
    runtime.block_on(orders.restore_revision(&refused, &with(&states))).unwrap_err();
    let folder = founder.home.join(UPLOADS);
    let unused = fs::read_dir(&folder).unwrap().next().unwrap().unwrap().path();

    // The guest cannot fetch the upload, and the command is killed.
    let hidden = founder.home.join("hidden");
    let hiding =
        orders_after(&founder, |home| drop(fs::rename(home.join(UPLOADS), home.join("hidden"))));
    let with = with(&states);
    let command = runtime.spawn(async move { hiding.restore_revision(&revision, &with).await });
    until("it waits", || guest.ps()[0]["why"].to_string().contains("waits for the snapshot"));
    command.abort();
    assert_eq!(starts(&guest, "notes"), before);
    fs::rename(&hidden, &folder).unwrap();
    until("it has started", || starts(&guest, "notes") != before);
    assert_eq!(starts(&guest, "notes"), before + "[saved]\n");

    until("the used upload is removed", || uploads(&founder) == 1);
    assert!(unused.exists());
    let day = Duration::from_secs(86_400);
    File::open(&unused).unwrap().set_modified(SystemTime::now() - day).unwrap();
    founder.crash();
    founder.up("founder");
    until("the old upload is removed", || uploads(&founder) == 0);
}

#[test]
fn containers_come_back_with_their_image_their_imports_and_their_volumes() {
    let Some(_network) = own_network() else { return };
    let (runtime, old) = (Runtime::new().unwrap(), mesh_of(1).remove(0));
    let folder = old.home.parent().unwrap().to_owned();
    let script = "echo $(/bin/busybox cat /pages/page /data/word); exec /bin/busybox sleep 600";
    save_image_with(&folder, &folder.join("hello.tar"), script);
    write_file(&folder.join("pages/page"), "page\0");
    let compose = "name: hello\nvolumes: { data: {} }\nservices: { hello: { image: ./hello.tar, \
                   stop_grace_period: 0s, volumes: ['data:/data', './pages:/pages:ro'] } }";
    fs::write(folder.join("compose.yaml"), compose).unwrap();
    old.json(&["run", folder.join("compose.yaml").to_str().unwrap()]);
    fs::write(old.home.join("services/hello/volumes/data/word"), "-saved").unwrap();
    // These files are imported by another service, so they must not be readable through `hello`.
    let other = compose.replace("name: hello", "name: other").replace("./pages", "./secret");
    write_file(&folder.join("secret/page"), "secret\0");
    fs::write(folder.join("other.yaml"), other).unwrap();
    old.json(&["run", folder.join("other.yaml").to_str().unwrap()]);

    let (revision, mut restored, parts) = runtime.block_on(async {
        let orders = orders(&old);
        let revision = orders.present_revision("hello").await.unwrap();
        let all = revision.spec.containers().unwrap();
        let mut parts = orders.image_parts("hello", &all.containers[0].image.digest).await.unwrap();
        parts.extend(all.seeds.values().map(|seed| Part::new(seed.digest.clone(), seed.bytes)));
        let mut contents = Vec::new();
        for part in parts {
            let mut bytes = Vec::new();
            orders.read_part("hello", &part.digest, &mut bytes).await.unwrap();
            contents.push((part, bytes));
        }
        let other = orders.present_revision("other").await.unwrap().spec.containers().unwrap();
        let foreign = &other.seeds.values().next().unwrap().digest;
        let refused = orders.read_part("hello", foreign, &mut Vec::new()).await.unwrap_err();
        assert_eq!(refused.code(), "no-such-part");
        (revision, with(&[download(current(&orders, "hello").await, 0).await]), contents)
    });
    for name in ["hello", "other"] {
        old.json(&["rm", name]);
    }
    drop(old);

    let new = mesh_of(1).remove(0);
    let listed: Vec<Part> = parts.iter().map(|(part, _)| part.clone()).collect();
    let open = |flip: u8| -> OpenPart {
        let parts = parts.clone();
        Arc::new(move |part| {
            let mut bytes = parts.iter().find(|(it, _)| it == part).unwrap().1.clone();
            bytes[0] ^= flip;
            Ok(Box::new(Cursor::new(bytes)) as Box<dyn Read + Send>)
        })
    };
    restored.parts = Some((listed.clone(), open(1)));
    let error = runtime.block_on(orders(&new).restore_revision(&revision, &restored)).unwrap_err();
    assert!(error.to_string().contains("is damaged"), "{error}");
    restored.parts = Some((listed, open(0)));
    runtime.block_on(orders(&new).restore_revision(&revision, &restored)).unwrap();
    until("it has its files", || new.text(&["logs", "hello"]).out.contains("page-saved"));
    new.json(&["rm", "hello"]);
}
