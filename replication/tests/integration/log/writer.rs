//! Tests of the write log on the active board: its byte format, and the faults that interrupt it.

use std::fs;

use hedgerow_replication::log::{
    Change, Inbox, Position, SEGMENT_BYTES_MAX, Touched, WRITE_BYTES_MAX, Writer, read,
    remove_before, segments,
};
use hedgerow_testkit::temp_dir;

use super::{pieces, segment_of, start, write};
use crate::common::{MemoryDir, ckpt};

#[test]
fn a_segment_has_the_documented_bytes() {
    let scratch = MemoryDir::new();
    let log = scratch.join("log");
    let mut writer = Writer::new(&log).unwrap();
    writer.append(&write("before", 0, b"the first cut"));
    assert_eq!(writer.flush(), None);
    writer.cut(ckpt(1));
    assert_eq!(writer.flush(), Some(start(1)));
    writer.append(&write("db", 300, b"row"));
    assert_eq!(writer.flushed(), Some(start(1)));
    writer.cut(ckpt(2));
    let body = b"\x03\x02db\x07\xac\x02\x03row\x05\0\0\0\0\0\0\0";
    let expected = segment_of(1, &[&[1, 1], body, &[2, 1, 2]]);
    assert_eq!(pieces(&log, start(1), start(2), 1 << 20), [(start(1), expected.clone())]);
    assert_eq!(pieces(&log, start(1), start(2), 0).len(), 3);
    assert_eq!(segments(&log).unwrap(), [(ckpt(1), expected.len() as u64), (ckpt(2), 0)]);
    remove_before(&log, ckpt(2)).unwrap();
    assert_eq!(read(&log, start(1), start(2), 100).unwrap(), None);
    Writer::new(&log).unwrap();
    assert_eq!(segments(&log).unwrap(), []);
}

#[test]
fn nothing_continues_where_the_log_broke() {
    let faults: [fn(&mut Writer); 5] = [
        Writer::abandon,
        |writer| writer.cut(ckpt(0)),
        |writer| writer.append(&write("../out", 0, b"x")),
        |writer| writer.append(&write("db", 0, &vec![0; WRITE_BYTES_MAX + 1])),
        |writer| writer.append(&Change::Link { from: b"lost+found/12", to: b"db" }),
    ];
    for fault in faults {
        let scratch = MemoryDir::new();
        let log = scratch.join("log");
        let mut writer = Writer::new(&log).unwrap();
        writer.cut(ckpt(1));
        writer.append(&write("db", 0, b"row"));
        let before = writer.flush().unwrap();
        fault(&mut writer);
        assert_eq!(writer.flush(), None);
        writer.cut(ckpt(2));
        assert_eq!(writer.flush(), Some(start(2)));
        assert_eq!(read(&log, start(1), start(2), 1 << 20).unwrap().unwrap().1, before);
        assert_eq!(read(&log, before, start(2), 1 << 20).unwrap(), None);
        assert!(Touched::between(&log, start(1), before).is_some());
        assert!(Touched::between(&log, start(1), start(2)).is_none());
    }
}

#[test]
fn what_is_no_part_of_a_state_is_not_logged() {
    let scratch = MemoryDir::new();
    let mut writer = Writer::new(&scratch.join("log")).unwrap();
    writer.cut(ckpt(1));
    writer.append(&write("lost+found/12", 0, b"x"));
    writer.append(&Change::Xattr { path: b"", name: b"user.hedgerow", value: None });
    assert_eq!(writer.flush(), Some(start(1)));
}

#[test]
#[ignore = "exhaustive"]
fn a_full_segment_continues_for_captures_only() {
    let scratch = temp_dir();
    let mut writer = Writer::new(scratch.path()).unwrap();
    writer.cut(ckpt(1));
    let (bytes, mut last) = (vec![1; WRITE_BYTES_MAX], Position::default());
    for _ in 0..SEGMENT_BYTES_MAX / WRITE_BYTES_MAX as u64 {
        last = writer.flushed().unwrap();
        writer.append(&write("db", 0, &bytes));
    }
    let full = writer.flush().unwrap();
    assert!(last.is_sendable() && !full.is_sendable());
    writer.append(&write("db", 0, &bytes));
    let end = writer.flush().unwrap();
    assert!(end.offset < full.offset + 100, "the bytes of the write are omitted");
    writer.cut(ckpt(2));
    assert_eq!(read(scratch.path(), last, start(2), 4 << 20).unwrap(), None);
    assert!(!Touched::between(scratch.path(), full, start(2)).unwrap().is_empty());

    let omitted = fs::read(scratch.path().join("1.1")).unwrap().split_off(full.offset as usize);
    let forged = segment_of(1, &[&[1, 1], &omitted[4..(end.offset - full.offset) as usize - 8]]);
    let mut inbox = Inbox::open(&scratch.path().join("inbox"), ckpt(1)).unwrap();
    let error = inbox.append(start(1), &forged).unwrap_err();
    assert!(error.to_string().contains("without its bytes"), "{error}");
}
