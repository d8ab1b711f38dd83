use std::fs;
use std::path::Path;

use hedgerow_core::base::id::Keypair;

use super::file::{FILE_BYTES_MAX, NAME, Writer};
use super::*;
use crate::agent::observe::{EVENTS_KEPT, Observer};

fn event_about(instance: &str) -> EventLine {
    EventLine::now("moved", instance.to_owned(), &[("instance", instance)])
}

fn texts(lines: Vec<Arc<str>>) -> Vec<String> {
    lines.iter().map(|it| serde_json::from_str::<EventLine>(it).unwrap().text).collect()
}

fn after_restart(home: &Path) -> Vec<String> {
    let history = History::default();
    Writer::open(home, &history);
    texts(history.kept_and_subscribe().0.into_values().collect())
}

#[test]
fn neither_routine_nor_repeated_events_displace_a_notable_one() {
    let observer = Observer::new();
    observer.event(Event::Stays, "notable".to_owned(), false);
    for number in 0..20 * EVENTS_KEPT as u64 {
        observer.event(Event::TableChosen { term: 1, number, voters: 3 }, "routine".into(), false);
        let (instance, why) = ("kv".to_owned(), number.to_string());
        observer.event(Event::Ended { instance, epoch: 1, why }, "repeated".to_owned(), false);
    }
    let lines = observer.watcher().all_and_subscribe().0;
    let shown = lines.iter().filter(|line| !line.contains(r#""routine":true"#)).cloned().collect();
    assert_eq!(texts(shown), [vec!["notable"], vec!["repeated"; SIMILAR_MAX]].concat());
    assert_eq!(texts(lines[lines.len() - 2..].to_vec()), ["routine", "repeated"]);
}

#[test]
fn what_non_members_repeat_does_not_wake_the_writer() {
    let (history, (wake, woken)) = (History::default(), std::sync::mpsc::sync_channel(1000));
    history.lines().writer = Some(wake);
    for seed in 0..200 {
        let node = Keypair::from_seed(&[seed; 32]).public();
        let event = Event::Misbehaved { node, what: String::new() };
        history.record(&Stamped { at_ms: seed.into(), event, text: String::new() }, false);
    }
    assert_eq!(woken.try_iter().count(), SIMILAR_MAX);
}

#[test]
fn a_file_that_ends_anywhere_gives_its_whole_lines_and_continues() {
    let (home, history) = (hedgerow_testkit::temp_dir(), History::default());
    let mut writer = Writer::open(home.path(), &history);
    history.add(event_about("one"));
    history.add(event_about("two"));
    writer.write(&history).unwrap();
    let content = fs::read(home.path().join(NAME)).unwrap();
    for end in 0..=content.len() {
        // After a power cut, the rest of the file may be zeros.
        fs::write(home.path().join(NAME), [&content[..end], &[0; 300]].concat()).unwrap();
        let history = History::default();
        let mut writer = Writer::open(home.path(), &history);
        history.add(event_about("three"));
        writer.write(&history).unwrap();
        let complete = content[..end].iter().filter(|byte| **byte == b'\n').count();
        assert_eq!(after_restart(home.path()), [&["one", "two"][..complete], &["three"]].concat());
    }
}

#[test]
fn lines_that_the_disk_refused_are_written_later() {
    let (temp, history) = (hedgerow_testkit::temp_dir(), History::default());
    let home = temp.path().join("missing");
    let mut writer = Writer::open(&home, &history);
    history.add(event_about("one"));
    assert!(writer.write(&history).is_err());
    fs::create_dir(&home).unwrap();
    history.add(event_about("two"));
    writer.write(&history).unwrap();
    assert_eq!(after_restart(&home), ["one", "two"]);
}

#[test]
fn the_file_is_bounded_and_has_the_newest_lines() {
    let (home, history) = (hedgerow_testkit::temp_dir(), History::default());
    let mut writer = Writer::open(home.path(), &history);
    for number in 0..600 {
        history.add(event_about(&format!("{number:1000}")));
        writer.write(&history).unwrap();
        assert!(fs::metadata(home.path().join(NAME)).unwrap().len() <= FILE_BYTES_MAX);
    }
    let kept = texts(history.kept_and_subscribe().0.into_values().collect());
    assert!(kept.len() > 100 && kept.last().unwrap().ends_with("599"));
    assert_eq!(after_restart(home.path()), kept);
}

#[test]
fn a_copy_that_keeps_failing_is_listed_once_for_each_cause() {
    let observer = Observer::new();
    for why in ["disk full while writing 1", "disk full while writing 2", "other", "other"] {
        let event = Event::CopyFailed { instance: "kv".to_owned(), why: why.to_owned() };
        observer.event(event, why.to_owned(), false);
    }
    let kept = observer.history.kept_and_subscribe().0.into_values().collect();
    assert_eq!(texts(kept), ["disk full while writing 1", "other"]);
}
