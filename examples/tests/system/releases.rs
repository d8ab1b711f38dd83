//! Releases and a power cut behind NATs, while the boards measure.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hedgerow_lab::{Lab, Link, Nat};
use hedgerow_testkit::{
    CardReader, Outcome, finish_within, has_programs, skip, until, without_settings,
};

use crate::board::{Board, GATEWAY};

#[test]
fn gateways_end_on_the_good_release_and_lose_no_reading() {
    let Some(mut farm) = Farm::start() else { return };
    farm.until_counted();
    farm.ok("update init");
    farm.release_offsets();

    let good = [fs::read(farm.lab.folder().join("installed")).unwrap(), b"good".into()].concat();
    let good_file = farm.lab.folder().join("good");
    fs::write(&good_file, &good).unwrap();
    let options = format!("--arch {} --at-once 1", std::env::consts::ARCH);
    assert!(farm.release("gateway", &good, &options));
    assert!(farm.boards.iter().all(|it| it.runs(&good_file)));

    farm.cut_power_of_collector();
    farm.until_counted();

    // The launcher rolls back a program that crashes. One that runs but is not healthy does that itself.
    assert!(!farm.release("gateway", b"#!/bin/sh\nexit 3\n", &options));
    farm.until_status("ended (exit status: 3)");
    let sick = [&good[..], b"sick"].concat();
    assert!(!farm.release("gateway", &sick, &format!("{options} --health false --deadline 2s")));
    farm.until_status("not healthy after 2s");
    until("all run the good release", || farm.boards.iter().all(|it| it.runs(&good_file)));

    farm.use_console();
    farm.until_counted();
    farm.boards[1].stop();
}

struct Farm {
    /// The public founder, and two boards behind NATs. The last one has a card.
    boards: [Board; 3],
    hedgerow: PathBuf,
    lab: Lab,
}

impl Farm {
    fn start() -> Option<Self> {
        let hedgerow = Path::new(GATEWAY).with_file_name("hedgerow");
        if !hedgerow.exists() {
            skip("the program hedgerow is not built: test with --workspace");
            return None;
        }
        has_programs(&["strip"]).then_some(())?;
        let (lab, card) = (Lab::or_skip()?, CardReader::new("ext4", 2 << 30)?);
        let program = lab.folder().join("installed");
        assert!(
            Command::new("strip").args([GATEWAY, "-o"]).arg(&program).status().unwrap().success()
        );
        let host = |nat, name| lab.site(nat, Link::WAN).unwrap().host(name).unwrap();
        let barn = Board::new(&program, host(Nat::Public, "barn"), None, "--found");
        let shed = Board::new(&program, host(Nat::PortRestricted, "shed"), None, &barn.ticket());
        let field = Board::new(&program, host(Nat::Symmetric, "field"), Some(card), &barn.ticket());
        Some(Self { boards: [barn, shed, field], hedgerow, lab })
    }

    fn run(&self, words: &str) -> Outcome {
        let mut command = without_settings(&self.hedgerow);
        command.current_dir(self.lab.folder()).arg("--home").arg(self.boards[0].home());
        command.args(words.split(' '));
        let outcome = finish_within(command, "", Duration::from_secs(300));
        println!("$ hedgerow {words}\n{}{}", outcome.out, outcome.err);
        outcome
    }

    fn ok(&self, words: &str) {
        assert_eq!(self.run(words).code, Some(0), "{words}");
    }

    fn until_status(&self, text: &str) {
        until(text, || self.run("update status").prose().contains(text));
    }

    /// Returns whether all boards have installed it.
    fn release(&self, name: &str, content: &[u8], options: &str) -> bool {
        fs::write(self.lab.folder().join(name), content).unwrap();
        self.ok(&format!("update add ./{name} --name {name} --to {name} {options} --soak 1s"));
        self.run("update push --wait").code == Some(0)
    }

    fn release_offsets(&self) {
        assert!(self.release("offset", b"1.5", "--wave 25%"));
        assert!(!self.release("offset", b"warm", "--wave 25%"));
        self.until_status("the application has rejected it: the file holds no number");
        for board in &self.boards {
            assert_eq!(fs::read(board.home().join("files/offset")).unwrap(), b"1.5");
        }
    }

    /// At the cut, some readings are only in the outbox of that board.
    fn cut_power_of_collector(&mut self) {
        let since = self.boards[2].log().len();
        until("the collector runs on the card", || {
            self.run("failover collector --to field");
            self.boards[2].log()[since..].contains("counted ")
        });
        let field = &mut self.boards[2];
        field.host.set_silent(true).unwrap();
        let before = sent(field).len();
        until("it measures without a network", || sent(field).len() >= before + 3);
        field.cut_power();
        let last = sent(&self.boards[1]).pop().unwrap();
        until("another board takes over", || self.counted("shed").values().any(|it| *it >= last));
        self.boards[2].start(&[]);
    }

    fn use_console(&self) {
        let shed = &self.boards[1];
        assert!(!self.logs().contains("fan on"));
        until("a limit raises an alarm from each board", || {
            // A write may time out while the mesh elects a master.
            shed.type_line("limit -100");
            let logs = self.logs();
            let alarms =
                String::from_iter(logs.lines().filter(|it| it.starts_with("fan on, epoch")));
            self.boards.iter().all(|it| alarms.contains(it.host.name()))
        });
        until("the metadata arrives", || {
            shed.type_line("boards");
            shed.log().contains(r#"field is Up: {"release": "#)
        });
    }

    fn logs(&self) -> String {
        self.boards.each_ref().map(Board::log).join("\n")
    }

    /// The time of each reading of a board, by its number in the total. A collector that starts from an earlier state
    /// gives a number again, and so replaces the reading that it has forgotten.
    fn counted(&self, board: &str) -> BTreeMap<u64, u64> {
        let (logs, start) = (self.logs(), format!("counted {board} "));
        let by_time = BTreeSet::from_iter(logs.lines());
        let pairs = by_time.iter().filter_map(|it| it.split_once(&start)?.1.split_once(" as "));
        pairs.map(|(time, number)| (number.parse().unwrap(), time.parse().unwrap())).collect()
    }

    /// Checks that the totals hold each reading that was sent so far, once and in order.
    fn until_counted(&self) {
        for board in &self.boards {
            let (name, before) = (board.host.name(), sent(board).len());
            until("the board measures", || sent(board).len() > before);
            let (sent, since) = (sent(board), board.log().len());
            let mut counted = Vec::new();
            until("the totals hold its newest reading", || {
                board.type_line("totals");
                let total = board.log()[since..].lines().rev().find_map(|line| {
                    line.strip_prefix(&format!("{name}: "))?.split(' ').next()?.parse().ok()
                });
                counted = self.counted(name).into_values().take(total.unwrap_or(0)).collect();
                counted.last() >= sent.last()
            });
            assert!(counted.is_sorted_by(|a, b| a < b), "{name} has repeats: {counted:?}");
            let lost = Vec::from_iter(sent.iter().filter(|it| !counted.contains(it)));
            assert!(lost.is_empty(), "{name} has lost {lost:?}");
            println!("{name}: all {} readings are counted", sent.len());
        }
    }
}

/// The times of the readings for which `send` has returned.
fn sent(board: &Board) -> Vec<u64> {
    let start = format!("sent {} ", board.host.name());
    board.log().lines().filter_map(|it| it.split_once(&start)?.1.parse().ok()).collect()
}
