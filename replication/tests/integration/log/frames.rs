//! Tests of compressed segments: their size, reads at any position, and what tells damage from a torn end.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_replication::log::{
    Checker, Inbox, LogError, Position, Reader, Replayed, decompress, for_each_change, record_bytes,
};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_testkit::random_bytes;

use super::{compressed, framed, start, write};
use crate::common::{MemoryDir, ckpt};

/// An inbox with one segment.
struct Received {
    scratch: MemoryDir,
    inbox: Inbox,
    /// All its records.
    records: Vec<u8>,
}

impl Received {
    fn new() -> Self {
        let scratch = MemoryDir::new();
        let inbox = compressed(Inbox::open(&scratch.join(""), ckpt(1)).unwrap());
        Self { scratch, inbox, records: Vec::new() }
    }

    /// Appends one write, and returns the length of the file after it.
    fn append(&mut self, bytes: &[u8]) -> usize {
        let at = self.inbox.end();
        let record = at.record_of_change(write("db", 0, bytes));
        self.inbox.append(at, &record).unwrap();
        self.records.extend(record);
        fs::metadata(self.path()).unwrap().len() as usize
    }

    fn path(&self) -> PathBuf {
        self.scratch.join("1.1")
    }

    fn replay(&self) -> Replayed {
        for_each_change(&self.scratch.join(""), ckpt(1), None, |_, _| Ok::<_, LogError>(()))
            .unwrap()
    }

    fn reopen(&mut self) {
        self.inbox = compressed(Inbox::open(&self.scratch.join(""), ckpt(1)).unwrap());
        self.records.truncate(self.inbox.end().offset as usize);
    }

    fn check(&self, checker: &mut Checker) -> Result<(), LogError> {
        let mut at = start(1);
        while at < self.inbox.end() {
            at = checker.check_slice(&self.scratch.join(""), at, self.inbox.end())?;
        }
        Ok(())
    }
}

#[test]
fn records_take_less_space_and_are_read_at_any_position() {
    let (mut log, mut file_bytes) = (Received::new(), 0);
    for (seed, length) in (0..).zip([1, 40, 3_000, 16_384, 100_000, 1 << 20].repeat(3)) {
        let bytes: Vec<u8> = random_bytes(seed, length).iter().map(|byte| byte & 3).collect();
        file_bytes = log.append(&bytes);
    }
    assert!(file_bytes < log.records.len() / 2, "{file_bytes}");

    let end = log.inbox.sync().unwrap();
    assert_eq!((log.replay().end, log.replay().changes, log.replay().dropped_bytes), (end, 18, 0));
    assert_eq!(record_bytes(&log.scratch.join(""), ckpt(1)), end.offset);

    let mut reader = Reader::new(Arc::new(OsVfs::at(log.scratch.join(""))));
    for offset in (0..log.records.len() - 40_000).step_by(33_331).rev() {
        let mut bytes = vec![0; offset % 40_000];
        reader.read(Position { offset: offset as u64, ..end }, &mut bytes).unwrap();
        assert!(log.records[offset..].starts_with(&bytes), "at {offset}");
    }
    assert!(matches!(reader.read(end, &mut [0]), Err(LogError::Damaged { .. })));
}

#[test]
fn a_page_that_is_written_again_costs_only_its_difference_also_after_a_restart() {
    let (mut log, mut pages) = (Received::new(), random_bytes(1, 100 * 4096));
    let mut file_bytes = 0;
    for round in 0..8 {
        if round == 6 {
            log.reopen();
        }
        for page in pages.chunks_mut(4096) {
            page[round] ^= 1;
            file_bytes = log.append(page);
        }
    }
    // A block begins at the start, after 2 MiB, and after the restart.
    assert!(file_bytes < 7 * pages.len() / 2, "{file_bytes}");

    let end = log.inbox.sync().unwrap();
    let mut bytes = vec![0; log.records.len()];
    let mut reader = Reader::new(Arc::new(OsVfs::at(log.scratch.join(""))));
    reader.read(Position { offset: 0, ..end }, &mut bytes).unwrap();
    assert!(bytes == log.records && log.replay().end == end);
}

#[test]
fn an_earlier_release_finds_a_format_that_it_refuses() {
    let mut log = Received::new();
    log.append(b"a");
    assert!(fs::read(log.path()).unwrap().starts_with(&framed(start(1), &[1, 2])));
}

#[test]
fn a_segment_of_an_earlier_release_is_continued_as_it_is() {
    let mut log = Received::new();
    log.records = start(1).record_of_change(write("db", 0, b"old"));
    fs::write(log.path(), &log.records).unwrap();
    log.reopen();
    log.append(b"new");
    assert_eq!(fs::read(log.path()).unwrap(), log.records);
}

#[test]
fn a_sector_of_zeros_is_damage_if_a_later_frame_proves_its_sync() {
    for is_synced in [false, true] {
        let mut log = Received::new();
        log.append(&random_bytes(1, 400));
        let end = log.append(&random_bytes(2, 20_000));
        if is_synced {
            log.inbox.sync_without_zeros().unwrap();
        }
        log.append(&random_bytes(3, 1_500));

        let whole = fs::read(log.path()).unwrap();
        for sector in (0..end - 512).step_by(512) {
            let mut torn = whole.clone();
            torn[sector..sector + 512].fill(0);
            fs::write(log.path(), torn).unwrap();
            assert_eq!(log.replay().is_end_damaged, is_synced, "sector {sector}");
        }
    }
}

#[test]
fn a_flipped_bit_in_the_last_record_is_damage_also_if_that_has_zeros() {
    let mut log = Received::new();
    let first = log.append(b"first");
    let intact = log.inbox.end();
    let end = log.append(&[vec![0; 2_000], random_bytes(1, 700)].concat());
    log.inbox.sync().unwrap();

    let whole = fs::read(log.path()).unwrap();
    for offset in first..end {
        let mut flipped = whole.clone();
        flipped[offset] ^= 1;
        fs::write(log.path(), flipped).unwrap();
        let replayed = log.replay();
        assert!(replayed.end == intact && replayed.is_end_damaged, "at {offset}");
    }
}

#[test]
fn a_check_finds_damage_and_the_log_continues_before_it() {
    let (mut log, mut checker) = (Received::new(), Checker::default());
    log.append(b"first");
    let intact = log.inbox.end();
    log.check(&mut checker).unwrap();
    let damaged = log.append(&random_bytes(1, 50_000)) - 10_000;
    log.append(b"third");
    log.inbox.sync().unwrap();
    log.check(&mut checker).unwrap();

    let mut flipped = fs::read(log.path()).unwrap();
    flipped[damaged] ^= 1;
    fs::write(log.path(), flipped).unwrap();
    assert!(matches!(log.check(&mut checker), Err(LogError::Damaged { .. })));

    log.reopen();
    assert!(log.inbox.end() == intact && log.inbox.dropped_bytes() > 50_000);
    log.append(b"other");
    let replayed = log.replay();
    assert_eq!((replayed.end, replayed.changes, replayed.dropped_bytes), (log.inbox.end(), 2, 0));
}

#[test]
fn a_record_that_was_damaged_before_its_compression_is_reported_and_can_be_sent_again() {
    let mut log = Received::new();
    let first = start(1).record_of_change(write("db", 0, b"first"));
    let second = Position { offset: first.len() as u64, ..start(1) };
    let intact = [first, second.record_of_change(write("db", 0, b"second"))].concat();
    let mut damaged = intact.clone();
    *damaged.last_mut().unwrap() ^= 1;

    // One frame, as the documentation describes it.
    let (prefix, content) = (framed(start(1), &[1, 2]), zstd::bulk::compress(&damaged, 1).unwrap());
    let lengths = [damaged.len(), content.len()].map(|it| (it as u16).to_le_bytes()).concat();
    let header = [&[0xf3][..], &[0; 8], &lengths, &blake3::hash(&content).as_bytes()[..4]].concat();
    let place = [1, 1, prefix.len() as u64].map(u64::to_le_bytes).concat();
    let sum = blake3::hash(&[&header[..], &place].concat()).as_bytes()[..8].to_vec();
    fs::write(log.path(), [prefix, header, sum, content, vec![0; 4096]].concat()).unwrap();
    assert!(log.replay().end == second && log.replay().is_end_damaged);

    log.reopen();
    log.inbox.append(start(1), &intact).unwrap();
    assert_eq!((log.replay().changes, log.replay().dropped_bytes), (2, 0));
}

#[test]
fn a_segment_is_decompressed_to_its_records_unless_that_would_hide_damage() {
    for is_damaged in [false, true] {
        let mut received = Received::new();
        let middle = received.append(&random_bytes(1, 5000));
        for _ in 0..3 {
            received.inbox.sync_without_zeros().unwrap();
            received.append(&b"text".repeat(200_000));
        }
        let mut stored = fs::read(received.path()).unwrap();
        stored[middle - 100] ^= u8::from(is_damaged);
        fs::write(received.path(), &stored).unwrap();

        let result = decompress(&OsVfs::at(received.scratch.join("")));
        assert_eq!(result.is_err(), is_damaged);
        let expected = if is_damaged { stored } else { received.records.clone() };
        assert!(fs::read(received.path()).unwrap() == expected);
    }
}
