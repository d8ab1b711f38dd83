//! Fuzzes the write log that another board sends: an inbox keeps what it has confirmed, and a replay stays inside its
//! folder.

use std::fs;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Inbox, LogError, Position, replay_from};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::{Loss, MemVfs, Vfs};

use crate::Seed;
use crate::bytes::{Bytes, put_piece};
use crate::restore::Sandbox;

const STATE: CkptId = CkptId { epoch: 1, seq: 1 };
/// Paths and symlink targets. Even the paths with `..` stay in the scratch folder.
const PATHS: [&[u8]; 10] =
    [b"a", b"b", b"a/b", b"a/canary", b"b/a", b"", b"..", b"../canary", b"a/../b", b"\xff"];
const XATTRS: [&[u8]; 3] = [b"user.a", b"user.hedgerow", b"system.posix_acl_access"];
const RECORDS_MAX: usize = 64;

/// Takes the bytes as a segment, as the bodies of records, or as changes to replay.
pub fn log(data: &[u8]) {
    let mut input = Bytes(data);
    let (mode, disk) = (input.below(3), MemVfs::new(0));
    if mode == 0 {
        let mut file = disk.create(&STATE.to_string()).expect("memory");
        file.write_at(0, input.0).and_then(|()| disk.sync_folder("")).expect("memory");
    }
    let Ok(mut inbox) = Inbox::open_on(Arc::new(disk.clone()), STATE) else { return };
    inbox.set_compression(data.len().is_multiple_of(2));
    for _ in 0..RECORDS_MAX {
        let at = inbox.end();
        let bytes = match mode {
            _ if input.is_empty() => break,
            0 => input.take(usize::MAX).to_vec(),
            1 => framed(at, input.piece()),
            _ if at.offset == 0 => framed(at, &[1, 1]),
            _ => framed(at, &change(&mut input)),
        };
        match inbox.append(at, &bytes) {
            Ok(()) => assert!(inbox.end() > at),
            Err(LogError::Damaged { .. } | LogError::Format { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
    let receipt = inbox.sync().expect("memory");
    disk.crash(Loss::Whole);
    let reopened = Inbox::open_on(Arc::new(disk.clone()), STATE).expect("it was verified");
    assert_eq!((reopened.end(), reopened.dropped_bytes()), (receipt, 0));
    if mode == 2 {
        replay(&disk, receipt);
    }
}

fn replay(disk: &MemVfs, receipt: Position) {
    let sandbox = Sandbox::new();
    let target = sandbox.0.join("in/state");
    fs::create_dir(&target).expect("a scratch folder");
    match replay_from(disk, STATE, &target, RestoreOptions { ignore_owners: true }) {
        Ok(replayed) => assert_eq!(replayed.end, receipt),
        Err(error) => assert!(matches!(error, LogError::Replay { .. }), "{error}"),
    }
    sandbox.assert_no_escape(&target);
}

/// A record with a correct checksum.
pub(crate) fn framed(at: Position, body: &[u8]) -> Vec<u8> {
    let record = [&(body.len() as u32).to_le_bytes(), body].concat();
    let position = [at.state.epoch, at.state.seq, at.offset].map(u64::to_le_bytes).concat();
    let checksum = blake3::hash(&[record.as_slice(), &position].concat());
    [&record, &checksum.as_bytes()[..8]].concat()
}

/// The body of a change. Files stay small.
pub(crate) fn change(input: &mut Bytes<'_>) -> Vec<u8> {
    let text = |text: &[u8]| [&[text.len() as u8], text].concat();
    let path = |input: &mut Bytes<'_>| text(PATHS[input.below(PATHS.len())]);
    // The shortest form, as a writer makes it. A tail refuses a write with a padded number.
    let number = |input: &mut Bytes<'_>| match (input.byte(), input.byte() & 0x1f) {
        (low, 0) => vec![low & 0x7f],
        (low, high) => vec![low | 0x80, high],
    };
    let time = |input: &mut Bytes<'_>| vec![input.byte(); 8];
    let stamp = |input: &mut Bytes<'_>| [number(input), vec![0, 0], time(input)].concat();
    let tag = 3 + input.below(9) as u8;
    let (first, inode) = (path(input), vec![7]);
    let rest = match tag {
        3 => vec![inode, number(input), text(b"cuckoo"), time(input)],
        4 => vec![inode, number(input), time(input)],
        5 => vec![inode, number(input), number(input), time(input)],
        6 => match input.below(4) as u8 {
            2 => vec![inode, vec![2], path(input), stamp(input)],
            entry => vec![inode, vec![entry], stamp(input)],
        },
        7 => vec![path(input)],
        8 => vec![path(input), vec![input.byte() & 1]],
        9 => vec![],
        10 => vec![stamp(input)],
        _ => match (text(XATTRS[input.below(XATTRS.len())]), input.below(32)) {
            (name, 0) => vec![name, vec![0]],
            (name, len) => vec![name, vec![1], text(input.take(len))],
        },
    };
    [vec![tag], first, rest.concat()].concat()
}

pub(crate) fn seeds() -> Vec<Seed> {
    // Each entry has the tag minus 3, an index into `PATHS`, and the fields that `change` reads.
    let plain: [&[u8]; 10] = [
        &[3, 0, 1, 0xed, 3, 1],
        &[3, 2, 0, 0xa4, 3, 1],
        &[0, 2, 9, 0, 2],
        &[1, 2, 0, 9, 3],
        &[2, 2, 1, 0, 12, 0, 4],
        &[4, 2, 1],
        &[8, 1, 0, 1, b'x'],
        &[5, 0, 1, 1],
        &[7, 5, 0xc0, 3, 5],
        &[6, 0],
    ];
    let escaping: [&[u8]; 2] = [&[3, 0, 2, 6, 0xff, 3, 1], &[0, 3, 0, 0, 2]];
    let mut bodies = vec![vec![1, 1]];
    bodies.extend(plain.map(|input| change(&mut Bytes(input))));
    bodies.extend([vec![12, 7], vec![2, 1, 2], vec![1, 1]]);
    let (mut segment, mut pieces) = (Vec::new(), vec![1]);
    for body in &bodies {
        segment.extend(framed(Position { state: STATE, offset: segment.len() as u64 }, body));
        put_piece(&mut pieces, body);
    }
    vec![
        ("segment".to_owned(), [vec![0], segment].concat()),
        ("bodies".to_owned(), pieces),
        ("plain".to_owned(), [vec![2], plain.concat()].concat()),
        ("through-a-link".to_owned(), [vec![2], escaping.concat()].concat()),
    ]
}
