use std::fs::{self, OpenOptions};
use std::io::Write as _;

use super::*;

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        let home = hedgerow_testkit::temp_dir();
        fs::create_dir_all(home.path().join("run/shop.0")).unwrap();
        Self(home)
    }

    fn path(&self, container: Option<&str>) -> PathBuf {
        path_of(&self.0.path().join("run/shop.0"), container)
    }

    fn write(&self, container: Option<&str>, ms: u64, rest: &str) {
        self.append(container, &format!("{} {rest}", utc(ms)));
    }

    fn append(&self, container: Option<&str>, text: &str) {
        let file = OpenOptions::new().append(true).create(true).open(self.path(container));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    fn rotate(&self) {
        let path = self.path(None);
        for age in (0..FILES_MAX - 1).rev() {
            let _ = fs::rename(older(&path, age), older(&path, age + 1));
        }
    }

    /// Each call has a new reader, as after a restart of the agent.
    fn read(&self, query: &mut Query) -> (Vec<String>, bool) {
        let batch = Reader::new(self.0.path(), "shop", query.clone()).read().unwrap();
        query.marks = Some(batch.marks);
        (batch.lines.iter().map(|it| Line::of(it).text.to_owned()).collect(), batch.has_gap)
    }
}

#[test]
fn a_reader_with_marks_gets_each_line_once() {
    let (folder, query) = (Folder::new(), &mut Query::default());
    folder.write(None, 9, "out same\n");
    folder.write(None, 9, "out sa");
    assert_eq!(folder.read(query).0, ["same"]);
    folder.append(None, "me\n");
    folder.rotate();
    // The clock goes back.
    folder.write(None, 5, "out earlier\n");
    assert_eq!(folder.read(query), (vec!["same".into(), "earlier".into()], false));
    assert!(folder.read(query).0.is_empty());
    for ms in 10..15 {
        folder.rotate();
        folder.write(None, ms, &format!("out {ms}\n"));
    }
    assert_eq!(folder.read(query), (["11", "12", "13", "14"].map(String::from).to_vec(), true));
}

#[test]
fn a_gap_is_reported_if_the_log_was_empty_at_the_start() {
    for (files, has_gap) in [(2, false), (5, true)] {
        let (folder, query) = (Folder::new(), &mut Query::default());
        assert_eq!(folder.read(query), (Vec::new(), false));
        for ms in 0..files {
            folder.rotate();
            folder.write(None, ms, "out line\n");
        }
        assert_eq!(folder.read(query).1, has_gap);
        assert!(!folder.read(&mut Query::default()).1, "a new reader has missed nothing");
    }
}

#[test]
fn the_logs_of_containers_are_merged_by_time_and_each_has_its_tail() {
    let folder = Folder::new();
    let lines = [
        (None, "db"),
        (None, "db"),
        (Some("web"), "web"),
        (Some("db"), "db"),
        (Some("web"), "web"),
    ];
    for (ms, (log, label)) in (0..).zip(lines) {
        folder.write(log, ms, &format!("out {label} | {ms}\n"));
    }
    let read = |mut query: Query| folder.read(&mut query).0.join(", ");
    let (all, db) = (Query::default, Some("db".to_owned()));
    assert_eq!(read(all()), "db | 0, db | 1, web | 2, db | 3, web | 4");
    assert_eq!(read(Query { tail: Some(1), ..all() }), "db | 1, db | 3, web | 4");
    assert_eq!(read(Query { tail: Some(2), container: db, ..all() }), "db | 1, db | 3");
    assert_eq!(
        read(Query { since: Some(utc(2)), until: Some(utc(4)), ..all() }),
        "web | 2, db | 3"
    );
    assert_eq!(read(Query { ago_ms: Some(1_000), ..all() }), "");
}

#[test]
fn the_pieces_of_a_long_line_are_joined() {
    let (folder, piece) = (Folder::new(), "x".repeat(hedgerow_shim::logs::LINE_BYTES_MAX));
    folder.write(None, 1, &format!("out {piece}\n"));
    folder.write(None, 1, &format!("err {piece}\n"));
    folder.write(None, 1, "err+ end\n");
    let lines = folder.read(&mut Query { joins: true, ..Query::default() }).0;
    assert_eq!(lines, [piece.clone(), piece + "end"]);
}

#[test]
fn a_tail_is_exact_however_far_back_it_begins() {
    let (folder, padding) = (Folder::new(), "x".repeat(4000));
    for number in 0..400 {
        if number % 150 == 0 {
            folder.rotate();
        }
        folder.write(None, number, &format!("out {number} {padding}\n"));
    }
    for tail in [1, 128, 129, 130, 131, 260, 400] {
        let lines = folder.read(&mut Query { tail: Some(tail), ..Query::default() }).0;
        assert_eq!(lines[0], format!("{} {padding}", 400 - tail));
    }
    assert!(folder.read(&mut Query { tail: Some(0), ..Query::default() }).0.is_empty());
}

#[test]
fn recent_lines_are_found_above_those_of_a_clock_that_went_back() {
    let folder = Folder::new();
    folder.write(None, unix_ms(), "out recent\n");
    (0..200).for_each(|ms| folder.write(None, ms, &format!("out {}\n", "x".repeat(4000))));
    let lines = folder.read(&mut Query { ago_ms: Some(3_600_000), ..Query::default() }).0;
    assert_eq!(lines[0], "recent");
}
