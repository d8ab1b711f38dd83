//! A command downloads a state (a snapshot of a service's data) from a board.

mod import;
mod scrub;
mod uploads;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use hedgerow::orders::{InitialState, Orders, StateAt, StateReader};
use hedgerow_replication::ChunkId;
use hedgerow_replication::chunk::{ChunkSink as _, MemChunks};
use hedgerow_testkit::{Board, random_bytes, until};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::harness::boards::founder_and_guest;
use crate::harness::orders::orders;
use crate::harness::program::HEDGEROW;

/// A service whose state files the tests write. Each start appends the content of `state/word` to the file `starts`.
const NOTES: &str = r#"
name = "notes"
command = ["/bin/sh", "-c", "echo \"[$(cat state/word)]\" >> starts; exec sleep 600"]
state = "state"
replicate = { every = "1h" }
"#;

fn run(board: &Board, text: &str, options: &[&str]) {
    let file = board.home.join("service.toml");
    fs::write(&file, text).unwrap();
    board.json(&[&["run", file.to_str().unwrap()], options].concat());
}

fn state(board: &Board, instance: &str, file: &str) -> PathBuf {
    board.home.join("services").join(instance).join("state").join(file)
}

fn exported_word(board: &Board) -> String {
    let archive = board.home.join("notes.tar");
    board.json(&["export", "notes", archive.to_str().unwrap()]);
    let unpacked = Command::new("tar").arg("-xOf").arg(archive).arg("word").output().unwrap();
    String::from_utf8(unpacked.stdout).unwrap()
}

/// Opens the current state of an instance for reading.
async fn current(orders: &Orders, instance: &str) -> StateReader {
    orders.read_state(instance, StateAt::Present).await.unwrap().unwrap()
}

async fn download(mut reader: StateReader, ordinal: u16) -> InitialState {
    let ids: Vec<ChunkId> = reader.manifest().chunks().map(|(id, _)| id).collect();
    let mut chunks = MemChunks::default();
    let take = |id, bytes: Vec<u8>| chunks.put(id, &bytes).map_err(std::io::Error::other);
    reader.read_chunks(&ids, take).await.unwrap();
    InitialState::new(ordinal, reader.manifest().clone(), Arc::new(chunks))
}

#[test]
fn an_export_has_the_last_write_on_any_board_also_without_a_standby_and_after_a_stop() {
    let (founder, on_guest) =
        (Board::founder(HEDGEROW), ["--constraint", "node.hostname == guest"]);
    let guest = Board::joined(&founder, "guest");
    run(&founder, NOTES, &on_guest);
    for word in ["first", "second"] {
        fs::write(state(&guest, "notes", "word"), word).unwrap();
        assert_eq!(exported_word(&founder), word);
    }
    assert!(!founder.home.join("copies/notes.0").exists());
    let states = founder.states("notes")["states"].clone();
    assert!(states.as_array().unwrap().iter().all(|it| it["pinned"] == false), "{states}");

    founder.json(&["stop", "notes"]);
    fs::write(state(&guest, "notes", "word"), "at the stop").unwrap();
    assert_eq!(exported_word(&founder), "at the stop");

    let mark = guest.home.join("services/notes/.hedgerow-epoch");
    fs::write(&mark, fs::read_to_string(&mark).unwrap().replace(" in boot ", " in boot 0"))
        .unwrap();
    fs::write(state(&guest, "notes", "word"), "before a reboot").unwrap();
    assert_eq!(exported_word(&founder), "before a reboot");
    founder.try_json(&["restore", "notes", "--at", "0.7"]).failure(4, "no-such-state");

    let pipe = founder.home.join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let reader = std::thread::spawn({
        let pipe = pipe.clone();
        move || fs::read(pipe).unwrap()
    });
    founder.json(&["export", "notes", pipe.to_str().unwrap()]);
    assert!(!pipe.is_file(), "the pipe was replaced");
    assert!(String::from_utf8_lossy(&reader.join().unwrap()).contains("before a reboot"));
}

#[test]
fn a_state_stays_while_it_is_read_and_the_standby_gives_one_when_the_active_dies() {
    let (founder, mut guest) = founder_and_guest();
    run(&founder, &format!("{NOTES}keep_states.hourly = 0"), &[]);
    let notes = || founder.ps()[0].clone();
    until("it is protected", || notes()["ready"] == true);
    if notes()["active"] == "founder" {
        founder.json(&["failover", "notes"]);
    }
    until("the guest runs it", || {
        let it: Value = notes();
        it["active"] == "guest" && it["state"] == "running" && it["ready"] == true
    });
    let (runtime, orders) = (Runtime::new().unwrap(), orders(&founder));
    let write = |seed: u64| fs::write(state(&guest, "notes", "large"), random_bytes(seed, 1 << 20));
    write(0).unwrap();
    let old = runtime.block_on(current(&orders, "notes"));
    assert_eq!((old.board(), old.doubt()), ("guest", None));
    let name = old.manifest().ckpt.to_string();
    let mut round = 0;
    until("the node has given the state up", || {
        round += 1;
        write(round).unwrap();
        drop(runtime.block_on(current(&orders, "notes")));
        round > 6 && !founder.states("notes").to_string().contains(&format!("\"{name}\""))
    });
    let old = runtime.block_on(download(old, 0));
    assert!(old.chunks.read_chunk(&ChunkId::of(&random_bytes(0, 16 << 10))).is_ok());

    let mut cut = runtime.block_on(current(&orders, "notes"));
    guest.crash();
    let ids: Vec<ChunkId> = cut.manifest().chunks().map(|(id, _)| id).collect();
    let error = runtime.block_on(cut.read_chunks(&ids, |_, _| Ok(()))).unwrap_err();
    assert!(error.message.contains("from guest"), "{error:?}");
    let copy = runtime.block_on(current(&orders, "notes"));
    assert_eq!(copy.board(), "founder");
    runtime.block_on(download(copy, 0));
}
