//! Services that run on every board, and that restart with new values when the free capacity of their board changes.

use std::fs;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, until};

use crate::harness::program::{HEDGEROW, file};

/// Runs a service that appends `words` to the file `starts` at each start.
fn run(board: &Board, name: &str, words: &str) {
    let command = format!("['sh', '-c', 'echo {words} >> starts; exec sleep 1000']");
    let text = format!("name = '{name}'\neverywhere = true\ncommand = {command}");
    board.json(&["run", &file(board, &text)]);
}

fn starts(board: &Board, name: &str) -> Vec<String> {
    let path = board.home.join(format!("services/{name}.1000/starts"));
    fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[test]
fn only_services_that_name_a_capacity_follow_it() {
    let mut board = Board::initialized(HEDGEROW);
    fs::write(board.home.join("hedgerow.toml"), "memory = '1 GiB'\nclass = 'Med'").unwrap();
    board.up("pi");
    run(&board, "slots", "${HEDGEROW_ADDRESS} ${HEDGEROW_SLOTS}");
    run(&board, "memory", "${HEDGEROW_MEMORY_MIB}");
    run(&board, "address", "${HEDGEROW_ADDRESS}");
    run(&board, "plain", "slots=$HEDGEROW_SLOTS");
    for name in ["slots", "memory", "address", "plain"] {
        until(&format!("{name} has started"), || !starts(&board, name).is_empty());
    }
    assert_eq!(starts(&board, "plain"), ["slots="]);
    assert_eq!(starts(&board, "slots"), ["127.0.0.1 2"]);
    assert_eq!(starts(&board, "memory"), ["768"]);

    // The restarted agent must find out with which values the services run.
    board.crash();
    board.up("pi");
    let heavy = "name = 'encoder'\ncommand = ['sleep', '1000']\nheavy = true\n\
                 reserve = { memory = '768 MiB' }";
    let ordered = Instant::now();
    board.json(&["run", &file(&board, heavy)]);
    until("half a minute is over", || {
        std::thread::sleep(Duration::from_secs(1));
        ordered.elapsed() > Duration::from_secs(30)
    });
    until("it has one slot less", || starts(&board, "slots") == ["127.0.0.1 2", "127.0.0.1 1"]);
    assert!(ordered.elapsed() >= Duration::from_secs(60));
    until("it has no memory", || board.instance("memory")["state"] == "stopped");
    assert_eq!(board.instance("memory")["why"], "it waits until this board has free memory");
    run(&board, "late", "${HEDGEROW_MEMORY_MIB}");
    assert_eq!(board.instance("late")["state"], "stopped");
    assert_eq!(board.text(&["status", "--check"]).code, Some(0));

    board.json(&["stop", "encoder"]);
    until("it has memory again", || starts(&board, "memory") == ["768", "768"]);
    assert_eq!((starts(&board, "address").len(), starts(&board, "plain").len()), (1, 1));
    for name in ["slots", "memory", "address", "plain", "late"] {
        board.json(&["rm", name]);
    }
}
