//! The write log: from a folder through writer and inbox to a replay, and to the next capture.

mod folders;
mod frames;
mod inbox;
mod memory;
mod replays;
mod scans;
mod service;
mod writer;

use std::path::Path;

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::log::{Change, Inbox, Position, read};
use hedgerow_replication::{CaptureOptions, SealedManifest, capture};

use crate::common::writes::assert_same;
use crate::common::{capture_options, ckpt};

fn start(seq: u64) -> Position {
    Position::of(ckpt(seq))
}

fn write<'a>(path: &'a str, offset: u64, bytes: &'a [u8]) -> Change<'a> {
    Change::Write { path: path.as_bytes(), inode: 7, offset, bytes, mtime_ns: 5 }
}

/// The log between two positions, in the batches that another board would receive.
fn pieces(log: &Path, mut at: Position, to: Position, max: usize) -> Vec<(Position, Vec<u8>)> {
    let mut all = Vec::new();
    while at < to {
        let (bytes, next) = read(log, at, to, max).unwrap().unwrap();
        all.push((std::mem::replace(&mut at, next), bytes));
    }
    all
}

fn compressed(mut inbox: Inbox) -> Inbox {
    inbox.set_compression(true);
    inbox
}

fn ship(log: &Path, to: Position, max: usize, inbox: &mut Inbox) {
    for (at, bytes) in pieces(log, inbox.end(), to, max) {
        inbox.append(at, &bytes).unwrap();
    }
    assert_eq!(inbox.sync().unwrap(), to);
}

/// Reads every byte of a folder.
fn full_capture(root: &Path) -> SealedManifest {
    let options = CaptureOptions { full: true, ..capture_options(0) };
    capture(root, &options, &mut MemChunks::default()).unwrap().manifest
}

/// A record as the documentation describes it.
fn framed(at: Position, body: &[u8]) -> Vec<u8> {
    let record = [&(body.len() as u32).to_le_bytes(), body].concat();
    let position = [at.state.epoch, at.state.seq, at.offset].map(u64::to_le_bytes).concat();
    let sum = blake3::hash(&[record.as_slice(), &position].concat());
    [&record, &sum.as_bytes()[..8]].concat()
}

/// A segment with these record bodies, which need not be valid.
fn segment_of(seq: u64, bodies: &[&[u8]]) -> Vec<u8> {
    bodies.iter().fold(Vec::new(), |mut all, body| {
        all.extend(framed(Position { offset: all.len() as u64, ..start(seq) }, body));
        all
    })
}
