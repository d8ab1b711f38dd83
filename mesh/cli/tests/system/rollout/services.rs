//! Services that run on every board, and releases of services.

use std::time::Duration;
use std::{fs, thread};

use hedgerow_testkit::{Board, children, until};

use crate::harness::program::FailsWith as _;
use crate::harness::publisher::Publisher;

/// The words that the service `job` has logged on this board, one at each start.
fn starts(board: &Board) -> String {
    board.text(&["logs", "job"]).out.lines().filter_map(|line| line.rsplit(' ').next()).collect()
}

pub(super) fn stop_all(publisher: &Publisher, boards: &[&Board]) {
    publisher.board.json(&["rm", "job"]);
    for board in boards {
        until("it has ended", || {
            board.ps()[0].is_null() && children(board.daemon.as_ref().unwrap().id()).is_empty()
        });
    }
}

#[test]
fn a_service_runs_on_every_board_that_fits_and_outlives_the_agent() {
    let mut publisher = Publisher::new();
    let file = |word: &str, more: &str| {
        format!(
            "name = 'job'\neverywhere = true\ncommand = ['sh', '-c', 'echo {word}; exec sleep 600']\n{more}"
        )
    };
    let path = publisher.write("job.toml", &file("one", ""));
    let run = ["run", path.to_str().unwrap()];
    for option in [["--drill", "1h"], ["--keep", "disk"], ["--update", "move"]] {
        publisher.board.try_json(&[run, option].concat()).fails_with(2, "usage", option[0]);
    }
    assert_eq!(publisher.board.json(&run)["active"], "everywhere");
    let late = publisher.guest("late");
    until("a new board runs it", || starts(&late) == "one");

    publisher.board.crash();
    publisher.board.up("founder");
    until("the new agent has it", || publisher.board.ps()[0]["state"] == "running");
    assert_eq!(starts(&publisher.board), "one");

    publisher.write("job.toml", "name = 'job'\ncommand = ['true']");
    publisher.board.try_json(&run).failure(1, "conflict");
    publisher.write("job.toml", &file("two", "place = { labels = { ring = 'late' } }"));
    publisher.board.json(&run);
    until("only the board that fits runs it", || {
        starts(&late) == "two" && publisher.board.ps()[0].is_null()
    });

    publisher.write("job.toml", &file("three", ""));
    publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    publisher.push_ok();
    until("a release replaces the order", || {
        [&publisher.board, &late].iter().all(|it| starts(it).ends_with("three"))
    });
    publisher.write("job.toml", &file("no config; exit 3", ""));
    publisher.update(&["add", "job.toml", "--wave", "ring=late", "--soak", "30s"]).json();
    publisher.push_halts("no config");
    publisher.board.try_json(&["resolve", "job"]).failure(4, "everywhere");
    stop_all(&publisher, &[&publisher.board, &late]);
}

#[test]
fn a_release_of_a_stateful_service_keeps_its_state_also_if_it_fails() {
    let publisher = Publisher::new();
    let guest = publisher.guest("guest");
    let add = |word: &str, health: bool| {
        let command = format!("command = ['sh', '-c', 'echo {word} >> s/all; exec sleep 600']");
        let health =
            format!("health = {{ command = ['{health}'], every = '200ms', grace = '1s' }}");
        publisher.write("job.toml", &format!("name = 'job'\nstate = 's'\n{command}\n{health}"));
        publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    };
    let until_data = |state: &str| {
        until(state, || {
            let job = &publisher.board.ps()[0];
            let active = if job["active"] == "guest" { &guest } else { &publisher.board };
            job["ready"] == true
                && fs::read_to_string(active.home.join("services/job/s/all"))
                    .is_ok_and(|it| it.starts_with(state))
        });
    };
    add("one", true);
    publisher.push_ok();
    until_data("one\n");
    add("two", true);
    publisher.push_ok();
    until_data("one\ntwo\n");
    publisher.board.json(&["rollback", "job", "--with-data"]);
    until_data("one\none\n");
    let chosen = publisher.board.ps()[0]["spec"].clone();
    add("bad", false);
    publisher.push_halts("hedgerow run");
    until_data("one\none\none\n");
    assert_eq!(publisher.board.ps()[0]["spec"], chosen, "the undone release stays undone");
    stop_all(&publisher, &[&publisher.board, &guest]);
}

const IDLE: &str = "name = 'job'\ncommand = ['sleep', '600']";

#[test]
fn a_narrower_placement_stops_the_other_boards_and_a_drained_canary_approves_nothing() {
    let publisher = Publisher::new();
    let (founder, canary) = (&publisher.board, publisher.guest("canary"));
    let add = |more: &str, soak| {
        publisher.write("job.toml", &format!("{IDLE}\neverywhere = true\n{more}"));
        publisher.update(&["add", "job.toml", "--wave", "ring=canary", "--soak", soak]).json();
    };
    add("", "0s");
    publisher.push_ok();
    add("place = { labels = { ring = 'canary' } }", "0s");
    publisher.push_ok();
    until("the founder has stopped it", || founder.ps()[0].is_null());

    add("", "10m");
    publisher.update(&["push"]).json();
    until("it is on trial", || canary.log().contains("job 3: Trial"));
    founder.json(&["drain", "canary"]);
    publisher.push_halts("drained");
    stop_all(&publisher, &[founder, &canary]);
}

#[test]
fn a_second_operator_does_not_bring_a_removed_service_back() {
    let publisher = Publisher::new();
    let (founder, laptop) = (&publisher.board, publisher.guest("laptop"));
    publisher.write("job.toml", IDLE);
    publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    publisher.push_ok();
    stop_all(&publisher, &[founder, &laptop]);
    for file in ["operator.credential", "operator.key"] {
        fs::copy(founder.home.join(file), laptop.home.join(file)).unwrap();
    }
    until("it has the release", || laptop.log().contains("the committed version is 1"));
    assert!(founder.json(&["ps"])[0].is_null());
}

#[test]
fn a_board_that_gives_no_orders_does_not_count_in_a_halted_wave() {
    let publisher = Publisher::new();
    let guest = publisher.guest("guest");
    publisher.write("job.toml", IDLE);
    publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    publisher.push_ok();
    publisher.write("job.toml", "name = 'job'\ncommand = ['/no/such/program']");
    publisher.update(&["add", "job.toml", "--soak", "0s"]).json();
    publisher.push();
    let rollout = || guest.updates()["releases"][0].clone();
    until("the guest knows of the halt", || rollout()["state"] == "halted");
    // The guest signs its next result within this time.
    thread::sleep(Duration::from_secs(2));
    let why = rollout()["why"].to_string();
    assert!(why.contains("1 of 1 boards"), "{why}");
    stop_all(&publisher, &[&publisher.board, &guest]);
}
