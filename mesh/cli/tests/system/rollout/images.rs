//! Releases that contain a container image.

use std::fs;

use hedgerow_testkit::{Board, until};

use super::services::stop_all;
use crate::harness::program::FailsWith as _;
use crate::harness::publisher::{Publisher, received_bytes};
use crate::images::{own_network, save_image_with};

const IDLE: &str = "trap exit TERM; /bin/busybox sleep 600 & wait";

/// Adds the service `job`, whose image runs this script. Returns the size of the image.
fn add(publisher: &Publisher, keys: &str, script: &str, options: &[&str]) -> u64 {
    let file = format!("name = 'job'\nimage = './job.tar'\n{keys}");
    let archive = publisher.write("job/service.toml", &file).with_file_name("job.tar");
    save_image_with(publisher.dir.path(), &archive, script);
    publisher.update(&[&["add", "job"], options].concat()).json();
    fs::metadata(archive).unwrap().len()
}

fn runs(board: &Board, log_end: &str) -> bool {
    board.ps()[0]["state"] == "running" && board.text(&["logs", "job"]).prose().ends_with(log_end)
}

#[test]
fn an_image_runs_everywhere_and_its_next_version_brings_only_new_chunks() {
    let Some(_network) = own_network() else { return };
    let publisher = Publisher::new();
    let canary = publisher.guest("canary");
    let boards = [&publisher.board, &canary];
    let add = |script: &str, soak| {
        add(&publisher, "everywhere = true", script, &["--wave", "ring=canary", "--soak", soak])
    };
    let size = add(&format!("echo one; {IDLE}"), "0s");
    publisher.push_ok();
    until("both run it", || boards.iter().all(|it| runs(it, "one")));
    let first = received_bytes(&canary);

    add(&format!("echo two; {IDLE}"), "0s");
    publisher.push_ok();
    until("both run the next one", || boards.iter().all(|it| runs(it, "two")));
    let second = received_bytes(&canary) - first;
    println!("an image of {size} bytes: {first} received, then {second} for its next version");
    assert!(first > size && second < size / 3);

    let good = canary.ps()[0]["spec"].clone();
    add("exit 3", "30s");
    publisher.push_halts("3");
    until("the canary is back", || {
        let job = &canary.ps()[0];
        !good.is_null() && job["spec"] == good && job["current"] == true
    });
    assert!(runs(&publisher.board, "two"));
    stop_all(&publisher, &boards);
}

#[test]
fn a_new_image_of_a_stateful_service_starts_on_the_standby_with_the_volume() {
    let Some(_network) = own_network() else { return };
    let publisher = Publisher::new();
    let guest = publisher.guest("guest");
    let (boards, mut actives) = ([&publisher.board, &guest], Vec::new());
    for (word, all) in [("one", "one"), ("two", "one-two")] {
        let script =
            format!("echo -n -{word} >> /data/all; echo $(/bin/busybox cat /data/all); {IDLE}");
        add(&publisher, "volumes = ['data:/data']", &script, &["--soak", "0s"]);
        publisher.push_ok();
        until(all, || boards.iter().any(|it| runs(it, all)));
        until("the standby is ready", || publisher.board.ps()[0]["ready"] == true);
        actives.push(publisher.board.ps()[0]["active"].clone());
    }
    assert_ne!(actives[0], actives[1]);
    stop_all(&publisher, &boards);
}

/// Adds the compose project `job`. Its container prints the content of its volume, its configuration and its variables.
fn add_project(publisher: &Publisher, word: &str, more: &str) {
    let script = format!(
        "echo -n +$WORD >> /data/all; echo $(/bin/busybox cat /data/all /etc/word)$LEAK; {IDLE}"
    );
    let file = format!(
        "services:\n  app:\n    image: ./job.tar\n    environment: {{ WORD: '${{WORD}}', LEAK: '${{PATH:-}}' }}\n{more}"
    );
    let archive = publisher.write("job/compose.yaml", &file).with_file_name("job.tar");
    publisher.write("job/.env", &format!("WORD={word}"));
    publisher.write("job/word", &format!("={word}"));
    save_image_with(publisher.dir.path(), &archive, &script);
    publisher.update(&["add", "job/compose.yaml"]).fails_with(2, "usage", "would lack");
    publisher.update(&["add", "job", "--soak", "0s"]).json();
}

#[test]
fn a_compose_project_is_released_with_its_files_and_removed() {
    let Some(_network) = own_network() else { return };
    let publisher = Publisher::new();
    let guest = publisher.guest("guest");
    let boards = [&publisher.board, &guest];
    let removes = || {
        publisher.update(&["remove", "job"]).json();
        publisher.push_ok();
        until("it has ended", || boards.iter().all(|it| it.ps()[0].is_null()));
    };
    let placed = "    volumes: ['data:/data', './word:/etc/word']\nvolumes: { data: }";
    for (word, output) in [("one", "+one=one"), ("two", "+one+two=two")] {
        add_project(&publisher, word, placed);
        publisher.push_ok();
        until(output, || boards.iter().any(|it| runs(it, output)));
        until("the standby is ready", || publisher.board.ps()[0]["ready"] == true);
    }
    removes();

    let everywhere = "    tmpfs: [/data]\n    volumes: ['./word:/etc/word:ro']\nx-hedgerow: { everywhere: true }";
    let file =
        format!("services:\n  app:\n    image: ./job.tar\n{}", everywhere.replace(":ro", ""));
    publisher.write("job/compose.yaml", &file);
    publisher.update(&["add", "job"]).fails_with(2, "usage", "would be lost");
    add_project(&publisher, "three", everywhere);
    publisher.push_ok();
    until("both run it", || boards.iter().all(|it| runs(it, "+three=three")));
    removes();
}
