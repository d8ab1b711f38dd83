//! Tests of the write log of a receiving board (`Inbox`) with power cuts, failed syncs and corrupt data.

use std::fs::File;
use std::sync::Arc;

use hedgerow_replication::log::{INBOX_BYTES_MAX, Inbox, LogError, Position, Writer};
use hedgerow_replication::vfs::{Loss, MemVfs, Vfs};
use hedgerow_testkit::random_bytes;

use super::{compressed, pieces, segment_of, start, write};
use crate::common::{MemoryDir, ckpt};

type Pieces = Vec<(Position, Vec<u8>)>;

/// Three segments, each with writes of these lengths. Each record is a piece.
fn log(seed: u64, lengths: &[usize]) -> (Pieces, Position) {
    let scratch = MemoryDir::new();
    let mut writer = Writer::new(&scratch.join("log")).unwrap();
    for seq in 1..=3 {
        writer.cut(ckpt(seq));
        lengths
            .iter()
            .for_each(|length| writer.append(&write("db", 0, &random_bytes(seed, *length))));
    }
    let end = writer.flush().unwrap();
    (pieces(&scratch.join("log"), start(1), end, 0), end)
}

fn open(disk: &MemVfs) -> Result<Inbox, LogError> {
    Inbox::open_on(Arc::new(disk.clone()), ckpt(1))
}

/// Appends all pieces, and syncs after each `every` pieces. `receipt` gets the last position that was acknowledged as
/// durable.
fn send(disk: &MemVfs, all: &Pieces, every: usize, receipt: &mut Position) -> Result<(), LogError> {
    send_to(compressed(open(disk)?), all, every, receipt)
}

fn send_to(
    mut inbox: Inbox,
    all: &Pieces,
    every: usize,
    receipt: &mut Position,
) -> Result<(), LogError> {
    assert!(inbox.end() >= *receipt, "{} is before the receipt {receipt}", inbox.end());
    *receipt = inbox.sync()?;
    for batch in all.chunks(every) {
        batch.iter().try_for_each(|(at, bytes)| inbox.append(*at, bytes))?;
        *receipt = inbox.sync().inspect_err(|_| assert!(inbox.sync().is_err()))?;
    }
    Ok(())
}

fn steps(all: &Pieces, every: usize) -> u64 {
    let disk = MemVfs::new(0);
    send(&disk, all, every, &mut start(1)).unwrap();
    disk.steps()
}

#[test]
#[ignore = "exhaustive"]
fn no_receipt_is_lost_when_the_power_is_cut_twice() {
    let (all, end) = log(0, &[100, 1_500, 20_000, 100]);
    for (step, loss) in (0..steps(&all, 2)).flat_map(|step| Loss::ALL.map(|loss| (step, loss))) {
        for later in 0..10 {
            let (disk, mut receipt) = (MemVfs::new(step * 10 + later), start(1));
            disk.crash_before_step(step);
            _ = send(&disk, &all, 2, &mut receipt);
            disk.crash(loss);
            disk.crash_before_step(disk.steps() + later);
            _ = send(&disk, &all, 2, &mut receipt);
            disk.crash(Loss::ALL[later as usize % 3]);
            send(&disk, &all, 2, &mut receipt).unwrap();
            disk.crash(Loss::Whole);
            assert_eq!(open(&disk).unwrap().end(), end);
        }
    }
}

#[test]
#[ignore = "exhaustive"]
fn what_a_failed_sync_has_dropped_is_written_again() {
    for (lengths, every) in [(&[100, 1_500, 100][..], 2), (&[1 << 20; 5], 100)] {
        let (all, end) = log(0, lengths);
        for step in (0..steps(&all, every)).step_by(lengths.len() / 2) {
            let (disk, mut receipt) = (MemVfs::new(step), start(1));
            disk.fail_sync_at_step(step);
            send(&disk, &all, every, &mut receipt).unwrap_err();
            send(&disk, &all, every, &mut receipt).unwrap();
            disk.crash(Loss::Whole);
            assert_eq!(open(&disk).unwrap().end(), end, "step {step}");
        }
    }
}

#[test]
fn a_corrupt_record_ends_the_log_and_what_is_behind_it_never_returns() {
    let ((all, _), (other, _)) = (log(0, &[100; 4]), log(1, &[100; 4]));
    let disk = MemVfs::new(0);
    send_to(open(&disk).unwrap(), &all, 1, &mut start(1)).unwrap();
    disk.flip_bit("1.1", all[2].0.offset + 50, 0);
    let mut inbox = open(&disk).unwrap();
    assert_eq!(inbox.end(), all[2].0);
    assert!(inbox.dropped_bytes() > 300);
    inbox.append(other[2].0, &other[2].1).unwrap();
    let receipt = inbox.sync().unwrap();
    assert_eq!(open(&disk).unwrap().end(), receipt);
}

#[test]
fn only_intact_records_that_continue_the_log_are_taken() {
    let (all, end) = log(0, &[100, 100]);
    let mut inbox = open(&MemVfs::new(0)).unwrap();
    assert!(matches!(inbox.append(all[1].0, &all[1].1), Err(LogError::Gap { .. })));
    inbox.append(all[0].0, &all[0].1).unwrap();
    let (at, intact) = all[1].clone();
    let flipped = (0..intact.len()).map(|byte| {
        let mut bytes = intact.clone();
        bytes[byte] ^= 1;
        bytes
    });
    // The same change at another offset, and at this offset of another segment.
    let misplaced = [all[2].1.clone(), all[5].1.clone(), intact[..50].to_vec()];
    for bytes in flipped.chain(misplaced) {
        assert!(matches!(inbox.append(at, &bytes), Err(LogError::Damaged { .. })));
    }
    let everything: Vec<u8> = all.iter().flat_map(|(_, bytes)| bytes.clone()).collect();
    for _ in 0..2 {
        inbox.append(start(1), &everything).unwrap();
        assert_eq!(inbox.sync().unwrap(), end);
    }
}

#[test]
fn records_with_a_right_checksum_are_still_checked() {
    let refused = |bodies: &[&[u8]]| {
        let mut inbox = open(&MemVfs::new(0)).unwrap();
        inbox.append(start(1), &segment_of(1, bodies)).unwrap_err().to_string()
    };
    assert!(refused(&[&[1, 2, 9, 9]]).contains("unknown format 2"));
    assert!(refused(&[b"\x09\x01a"]).contains("out of place"));
    assert!(refused(&[&[1, 1], &[2, 1, 1]]).contains("leads back"));
    assert!(refused(&[&[1, 1], b"\x09\x04../a"]).contains("not inside"));
    assert!(refused(&[&[1, 1], b"\x09\x00"]).contains("not inside"));
    assert!(refused(&[&[1, 1], b"\x09\x01ab"]).contains("cannot be decoded"));
    assert!(refused(&[&[1, 1], b"\x0b\x00\x0duser.hedgerow\x00"]).contains("belongs to the board"));
}

#[test]
fn a_stored_state_lets_the_inbox_skip_and_forget() {
    let ((all, end), disk) = (log(0, &[100]), MemVfs::new(0));
    let mut inbox = open(&disk).unwrap();
    inbox.append(all[0].0, &all[0].1).unwrap();
    inbox.skip_to(ckpt(1));
    assert_eq!(inbox.end(), all[1].0);
    inbox.skip_to(ckpt(2));
    all.iter().for_each(|(at, bytes)| inbox.append(*at, bytes).unwrap());
    assert_eq!(inbox.sync().unwrap(), end);
    // An inbox that skips to the state later keeps the acknowledged records after that state.
    let mut inbox = open(&disk).unwrap();
    inbox.skip_to(ckpt(2));
    assert_eq!(inbox.end(), end);
    inbox.remove_before(ckpt(3));
    assert_eq!(disk.list("").unwrap().into_iter().map(|it| it.name).collect::<Vec<_>>(), ["1.3"]);
}

#[test]
fn small_syncs_seldom_grow_the_file_and_bulk_data_is_written_once() {
    let ((all, _), disk) = (log(0, &[150; 1_000]), MemVfs::new(0));
    let (mut inbox, mut lengths) = (open(&disk).unwrap(), Vec::new());
    for (at, bytes) in &all[..1_000] {
        inbox.append(*at, bytes).unwrap();
        inbox.sync().unwrap();
        lengths.push(disk.used_bytes());
    }
    lengths.dedup();
    assert!(lengths.len() <= 4 && lengths[0] < 20_000 && disk.steps() < 2_030, "{lengths:?}");
    let ((all, _), disk) = (log(0, &[200_000; 3]), MemVfs::new(0));
    send_to(open(&disk).unwrap(), &all, 5, &mut start(1)).unwrap();
    assert_eq!(disk.used_bytes(), all.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>());
}

#[test]
fn a_full_inbox_refuses_until_old_segments_go() {
    let (scratch, (all, _)) = (MemoryDir::new(), log(0, &[100]));
    File::create(scratch.join("1.0")).unwrap().set_len(INBOX_BYTES_MAX - 100).unwrap();
    let mut inbox = Inbox::open(&scratch.join(""), ckpt(1)).unwrap();
    inbox.append(all[0].0, &all[0].1).unwrap();
    assert!(matches!(inbox.append(all[1].0, &all[1].1), Err(LogError::Full)));
    inbox.remove_before(ckpt(1));
    inbox.append(all[1].0, &all[1].1).unwrap();
}
