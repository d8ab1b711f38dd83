//! Many services on few boards, and services with `heavy = true` on many boards, while boards die. A heavy service
//! takes one of the few slots of its board.
//!
//! With `HEDGEROW_DEATHS=3` and `--nocapture`, each of three boards dies in turn, and the times of the takeovers are printed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Instant;

use hedgerow_testkit::{Board, TIMEOUT, board_number, finish_within, until, until_formed};
use serde_json::Value;

use crate::harness::loopback::{add_board, own_network, save_image_with, up_with};

/// A Raspberry Pi 4 with 4 GB.
const PI_4: [&str; 4] = ["--class", "Med", "--memory", "3790 MiB"];
const SERVICES: usize = 24;
/// The heavy services run `sleep` with this argument. The test finds their processes by it.
const HEAVY_SLEEP: &str = "86413";

fn rows(board: &Board) -> Vec<Value> {
    board.ps().as_array().cloned().unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn until_protected(board: &Board, services: usize) {
    until("every service has a standby", || {
        let all = rows(board);
        let is_protected = |row: &Value| {
            row["state"] == "running" && row["ready"] == true && row["fill"].is_null()
        };
        all.len() == services
            && all.iter().all(is_protected)
            && board.status().unwrap()["survives"] == true
    });
}

/// Runs `hedgerow run` for all files at the same time.
fn run_all(board: &Board, files: &[impl AsRef<Path> + Sync]) {
    std::thread::scope(|scope| {
        for file in files {
            let mut command = board.command(&["run", "-o", "json"]);
            command.arg(file.as_ref());
            scope.spawn(move || finish_within(command, "", TIMEOUT * 2).json());
        }
    });
}

/// The epoch and the number of starts of each instance, except for the instances on the board `without`.
fn starts(boards: &[Board], without: usize) -> BTreeMap<String, (Value, Value)> {
    let living = boards.iter().enumerate().filter(|(at, _)| *at != without);
    let own = living.flat_map(|(at, board)| {
        rows(board).into_iter().filter(move |row| board_number(&row["active"]) == at)
    });
    own.map(|row| (text(&row["instance"]), (row["epoch"].clone(), row["starts"].clone()))).collect()
}

/// Kills a board, and waits until its services run elsewhere. No other service may restart.
fn kill(boards: &mut [Board], dead: usize) {
    let before = starts(boards, dead);
    boards[dead].crash();
    let (died, observer) = (Instant::now(), &boards[(dead + 1) % boards.len()]);
    let mut delays = BTreeMap::new();
    until("all services run again", || {
        let all = rows(observer);
        let runs = |row: &&Value| row["state"] == "running" && board_number(&row["active"]) != dead;
        for row in
            all.iter().filter(runs).filter(|row| !before.contains_key(&text(&row["instance"])))
        {
            delays.entry(text(&row["instance"])).or_insert_with(|| died.elapsed());
        }
        all.iter().filter(runs).count() == all.len()
    });
    let (first, last) = (delays.values().min(), delays.values().max());
    println!("pi-{dead} died: {} services ran again after {first:.2?} to {last:.2?}", delays.len());
    let mut after = starts(boards, dead);
    after.retain(|instance, _| before.contains_key(instance));
    assert_eq!(after, before, "services of living boards were restarted");
}

#[test]
fn three_boards_run_24_services_and_a_death_restarts_only_those_of_the_dead_board() {
    let Some(_network) = own_network() else { return };
    let mut boards = Vec::new();
    (0..3).for_each(|_| add_board(&mut boards, &PI_4));
    until_formed(&boards);
    let folder = boards[0].home.parent().unwrap().to_owned();
    let script = "trap exit TERM; echo started >> /data/starts; /bin/busybox sleep 86400 & wait";
    save_image_with(&folder, &folder.join("small.tar"), script);
    let write = |at: usize| {
        let process = format!(
            "name = 's{at}'\nstate = 'state'\ncommand = ['sh', '-c', 'echo started >> state/starts; exec sleep 86400']"
        );
        let container = format!(
            "name: s{at}\nservices: {{ app: {{ image: ./small.tar, volumes: ['data:/data'] }} }}\nvolumes: {{ data: }}"
        );
        let (ending, content) =
            if at.is_multiple_of(2) { ("toml", process) } else { ("yaml", container) };
        let file = folder.join(format!("s{at}.{ending}"));
        fs::write(&file, content).unwrap();
        file
    };
    run_all(&boards[0], &(0..SERVICES).map(write).collect::<Vec<_>>());
    until_protected(&boards[0], SERVICES);

    let master = board_number(&boards[0].status().unwrap()["master"]["name"]);
    let all = rows(&boards[0]);
    let count = |role: &str| all.iter().filter(|row| board_number(&row[role]) == master).count();
    assert!(count("active") == SERVICES / 3 && count("standby") > 0, "{all:?}");
    let deaths = std::env::var("HEDGEROW_DEATHS").map_or(1, |count| count.parse().unwrap());
    for dead in (master..master + deaths).map(|at| at % 3) {
        kill(&mut boards, dead);
        if deaths > 1 {
            up_with(&mut boards[dead], dead.try_into().unwrap(), &PI_4);
            until_protected(&boards[dead], SERVICES);
            finish_within(boards[0].command(&["rebalance", "-o", "json"]), "", TIMEOUT * 3).json();
            until_protected(&boards[dead], SERVICES);
        }
    }
}

/// How many processes of heavy services run in the data folder of a board.
fn heavy_processes(board: &Board) -> usize {
    let is_heavy = |process: &fs::DirEntry| {
        let args = fs::read(process.path().join("cmdline")).unwrap_or_default();
        let folder = fs::read_link(process.path().join("cwd")).unwrap_or_default();
        args == format!("sleep\0{HEAVY_SLEEP}\0").as_bytes() && folder.starts_with(&board.home)
    };
    fs::read_dir("/proc").unwrap().flatten().filter(is_heavy).count()
}

#[test]
fn thirteen_boards_run_no_more_heavy_instances_than_their_classes_allow() {
    // The same mix of boards as in the Findex paper: one strong master and twelve workers.
    let classes = [("Hi", 4, 3), ("Med", 2, 6), ("Low", 1, 4)];
    let slots: Vec<(&str, usize)> =
        classes.iter().flat_map(|(class, slots, count)| vec![(*class, *slots); *count]).collect();
    let mut boards = Vec::new();
    slots
        .iter()
        .for_each(|(class, _)| add_board(&mut boards, &["--class", class, "--memory", "4 GiB"]));
    until("all are up", || {
        boards[0].status().is_some_and(|it| it["up"] == 13 && it["master"]["voters_up"] == 3)
    });
    let file = boards[0].home.with_file_name("work.toml");
    fs::write(
        &file,
        format!("name = 'work'\nheavy = true\nreplicas = 4\ncommand = ['sleep', '{HEAVY_SLEEP}']"),
    )
    .unwrap();
    run_all(&boards[0], &[&file]);

    let mut count = 4;
    let refusal = loop {
        let outcome = boards[0].try_json(&["scale", "work", &(count + 1).to_string()]);
        match outcome.code {
            Some(0) => count += 1,
            _ => break outcome.err,
        }
    };
    assert!(refusal.contains("no-room") && refusal.contains("it is heavy"), "{refusal}");
    let check = |boards: &[Board]| {
        let running: Vec<usize> = boards.iter().map(heavy_processes).collect();
        assert!(running.iter().zip(&slots).all(|(runs, (_, slots))| runs <= slots), "{running:?}");
        running.iter().sum::<usize>() == count
    };
    until("all instances run", || check(&boards));
    println!("{count} heavy instances fit, of 28 slots");

    let is_protected = |board: usize| {
        let all = rows(&boards[0]);
        all.iter().all(|row| board_number(&row["active"]) != board || row["ready"] == true)
    };
    let dead = (0..boards.len())
        .filter(|at| is_protected(*at))
        .max_by_key(|at| heavy_processes(&boards[*at]))
        .unwrap();
    assert!(heavy_processes(&boards[dead]) > 0);
    kill(&mut boards, dead);
    until("all instances run again", || check(&boards) && heavy_processes(&boards[dead]) == 0);
}
