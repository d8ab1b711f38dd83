use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use super::file::{FILE_BYTES_MAX, FILES, NAME};
use super::*;

/// A time on the full hour.
const NOON: u64 = 1_800_000_000;
const TEN: Duration = Duration::from_secs(10);

fn web() -> Subject {
    Subject::Service("web".into())
}

fn sample(subject: Subject, value: f64) -> (Subject, Readings) {
    (subject, Readings { values: [("memory".into(), value)].into(), ..Readings::default() })
}

/// Samples every ten seconds.
fn run(history: &History, time: Range<u64>, value: f64) {
    for from in time.step_by(10) {
        history.record(from + 10, TEN, &[sample(web(), value)].into());
    }
}

fn chart(boards: &[&History], now: u64, seconds: u64) -> Vec<Option<f64>> {
    let (window, mut points) = (Window::before(now, seconds), Points::default());
    boards.iter().for_each(|it| points.add(window, it.read(&web(), window)));
    points.series(window).remove("memory").unwrap_or_default()
}

fn values(boards: &[&History], now: u64, seconds: u64) -> Vec<f64> {
    let mut all: Vec<f64> = chart(boards, now, seconds).into_iter().flatten().collect();
    all.dedup();
    all
}

fn files(home: &Path) -> Vec<PathBuf> {
    fs::read_dir(home.join(NAME)).unwrap().map(|it| it.unwrap().path()).collect()
}

#[test]
fn a_new_agent_has_the_minutes_of_the_old_one() {
    let home = hedgerow_testkit::temp_dir();
    let old = History::new(home.path());
    run(&old, NOON - 60..NOON + 30, 2.0);
    run(&old, NOON + 30..NOON + 60, 4.0);
    old.save().unwrap();
    let new = History::new(home.path());
    run(&new, NOON + 120..NOON + 180, 5.0);
    assert_eq!(
        chart(&[&new], NOON + 180, 3600)[55..],
        [None, Some(2.0), Some(3.0), None, Some(5.0)]
    );
    new.save().unwrap();
    assert_eq!(values(&[&new], NOON + 180, 600), [2.0, 3.0, 5.0]);
    assert_eq!(chart(&[&new], NOON + 180, SECONDS_MAX).len(), 360);
}

#[test]
fn replicas_add_up_and_a_move_makes_no_peak() {
    let boards = [0; 3].map(|_| History::new(Path::new("/nonexistent")));
    run(&boards[0], NOON..NOON + 20, 200.0);
    run(&boards[1], NOON + 30..NOON + 50, 200.0);
    run(&boards[2], NOON..NOON + 20, 100.0);
    assert_eq!(values(&[&boards[0], &boards[1]], NOON + 60, 3600), [200.0]);
    assert_eq!(values(&[&boards[0], &boards[2]], NOON + 60, 3600), [300.0]);
}

#[test]
fn damage_costs_only_the_records_that_it_hits() {
    let home = hedgerow_testkit::temp_dir();
    let history = History::new(home.path());
    for minute in 0..3 {
        run(&history, NOON + minute * 60..NOON + minute * 60 + 60, minute as f64 + 1.0);
        history.save().unwrap();
    }
    let file = files(home.path()).remove(0);
    let intact = fs::read(&file).unwrap();
    let third = intact.len() / 3;
    for at in third..2 * third {
        let mut flipped = intact.clone();
        flipped[at] ^= 0x55;
        for damaged in [flipped, [&intact[..at], &intact[2 * third..]].concat()] {
            fs::write(&file, damaged).unwrap();
            assert_eq!(values(&[&history], NOON + 180, 3600), [1.0, 3.0], "at byte {at}");
        }
    }
}

#[test]
fn a_jump_of_the_clock_takes_the_newest_values_along_and_doubles_none() {
    let home = hedgerow_testkit::temp_dir();
    let history = History::new(home.path());
    run(&history, 60..120, 1.0);
    run(&history, NOON..NOON + 60, 2.0);
    assert_eq!(values(&[&history], NOON + 60, 3600), [1.0, 2.0]);
    history.save().unwrap();
    assert_eq!(files(home.path()).len(), 2, "nothing is written in the wrong hour");
    run(&history, NOON..NOON + 60, 2.0);
    assert_eq!(values(&[&history], NOON + 60, 3600), [1.0, 2.0]);
}

#[test]
fn the_files_are_bounded_and_the_board_comes_first() {
    let home = hedgerow_testkit::temp_dir();
    let history = History::new(home.path());
    for hour in 0..FILES + 2 {
        let history = History::new(home.path());
        run(&history, NOON + hour * 3600..NOON + hour * 3600 + 10, 1.0);
        history.save().unwrap();
    }
    let sizes = || files(home.path()).into_iter().map(|it| fs::metadata(it).unwrap().len());
    assert_eq!(sizes().count() as u64, FILES);
    assert_eq!(sizes().min(), sizes().max(), "a file is emptied when its hour comes again");

    let many = (0..2 * SUBJECTS_MAX).map(|it| Subject::Service(format!("s{it}")));
    let many = many.chain([Subject::Board]).map(|it| sample(it, 1.0)).collect();
    for number in 1..12 {
        history.record(NOON + number * 10, TEN, &many);
        history.save().unwrap();
    }
    assert_eq!(history.memory().fine.len(), SUBJECTS_MAX);
    assert!(sizes().max() <= Some(FILE_BYTES_MAX as u64));
    assert_ne!(history.read(&Subject::Board, Window::before(NOON + 120, 3600)), Points::default());
}

#[test]
fn what_the_disk_refuses_is_written_later() {
    let home = hedgerow_testkit::temp_dir();
    let history = History::new(home.path());
    fs::write(home.path().join(NAME), "").unwrap();
    run(&history, NOON..NOON + 60, 1.0);
    history.save().unwrap_err();
    fs::remove_file(home.path().join(NAME)).unwrap();
    history.save().unwrap();
    assert_eq!(values(&[&History::new(home.path())], NOON + 60, 3600), [1.0]);
}

#[test]
fn the_points_of_a_broken_board_are_dropped() {
    let received = r#"{"a b": {"0": [0, 60, 60, 1]}, "bucket_1": {"60": [0, 60, 60, 1]},
        "memory": {"0": [9, 1, 1, 1], "1": [0, 60, 0, 1], "2": [0, 60, 60, 1e300], "3": [0, 60, 60, 120]}}"#;
    let (window, mut points) = (Window::before(NOON, 3600), Points::default());
    points.add(window, serde_json::from_str(received).unwrap());
    let all = points.series(window);
    assert_eq!((all.len(), &all["memory"][..4]), (1, &[None, None, None, Some(2.0)][..]));
}
