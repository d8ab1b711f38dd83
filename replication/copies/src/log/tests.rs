//! The log between a reader and an inbox, without a network.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hedgerow_replication::CkptId;
use hedgerow_replication::delta::{Effort, Governor};
use hedgerow_replication::log::{self, Change, Position, Writer};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_testkit::{TempDir, random_bytes, temp_dir};
use hedgerow_volume::scan::Scan;

use super::deltas::{Bases, Deltas};
use super::messages::{Receipt, Records};
use super::reader::Reader;
use super::{Inboxes, Session};
use crate::layout::{FOLDER, home};
use crate::queue::StoreWorkers;
use crate::state::to_checkpoint_id;
use crate::tests::shop;

const BASE: CkptId = CkptId { epoch: 1, seq: 1 };

/// A board whose state [`BASE`] has some files.
struct Board {
    stores: StoreWorkers,
    _home: TempDir,
}

impl Board {
    async fn with(files: &[(&str, &[u8])]) -> Self {
        let top = temp_dir();
        let board = Self { stores: StoreWorkers::open(top.path()).unwrap().0, _home: top };
        let queue = board.stores.of(&shop()).unwrap();
        queue.run(|worker| worker.storage.volume().map(drop).unwrap()).await.unwrap();

        files.iter().for_each(|(name, bytes)| fs::write(board.file(name), bytes).unwrap());
        let kept = queue.run(|worker| {
            let volume = worker.storage.volume().unwrap();
            volume.rescan(&Scan::default()).and_then(|_| volume.keep(BASE))
        });
        kept.await.unwrap().unwrap();
        board
    }

    fn file(&self, name: &str) -> PathBuf {
        home(&self.stores.folder(&shop())).join(FOLDER).join(name)
    }

    /// Logs new files, in writes of 4 KiB. Returns the messages for them.
    async fn save(
        &self,
        files: &[(&str, &[u8])],
        base: Option<CkptId>,
        governor: Governor,
    ) -> Sent {
        let segments = self.stores.log_folder(&shop()).segments();
        let mut writer = Writer::new(&segments).unwrap();
        writer.cut(BASE);
        for (inode, (name, content)) in (1..).zip(files) {
            for (offset, bytes) in (0..).step_by(4096).zip(content.chunks(4096)) {
                let path = name.as_bytes();
                writer.append(&Change::Write { path, inode, offset, bytes, mtime_ns: 0 });
            }
        }

        let bases = Bases::of(&self.stores, &shop());
        let mut reader = Reader::new(segments, bases, Arc::new(Mutex::new(governor)));
        let mut sent = Sent { messages: Vec::new(), end: writer.flush().unwrap() };
        let mut from = Position::of(BASE);
        while from < sent.end {
            let message = reader.message(from, sent.end, base).await.unwrap().unwrap();
            sent.messages.push((message.head, message.body));
            from = message.next;
        }
        sent
    }
}

struct Sent {
    messages: Vec<(Records, Vec<u8>)>,
    end: Position,
}

impl Sent {
    fn bytes(&self) -> usize {
        self.messages.iter().map(|(_, body)| body.len()).sum()
    }

    /// Returns whether the session confirms all records. If not, it has ended.
    async fn deliver_to(self, session: &Session) -> bool {
        self.messages.into_iter().for_each(|(head, body)| assert!(session.post(head, body)));
        receipt(session, self.end).await.is_some()
    }
}

/// Opens a session. Also returns the base in its first receipt.
async fn open(inboxes: &Inboxes) -> (Arc<Session>, Option<CkptId>) {
    let session = inboxes.open(&shop(), BASE.epoch, Some(to_checkpoint_id(BASE))).unwrap();
    let base = receipt(&session, Position::of(BASE)).await.unwrap().base;
    (session, base)
}

/// Waits until this position is confirmed. None: the session has ended.
async fn receipt(session: &Session, position: Position) -> Option<Receipt> {
    let is_confirmed = |receipt: &Receipt| receipt.synced >= Some(position);
    let mut receipts = session.receipt.subscribe();
    loop {
        let receipt = *receipts.borrow_and_update();
        if is_confirmed(&receipt) || session.is_closed() {
            return Some(receipt).filter(is_confirmed);
        }
        receipts.changed().await.unwrap();
    }
}

#[tokio::test]
async fn a_target_delays_a_sync_until_a_request_a_time_or_a_length() {
    let mut waited = Vec::new();
    for (length, is_requested) in [(5_000, false), (5_000, true), (1_100_000, false)] {
        let (active, target) = (Board::with(&[]).await, Board::with(&[]).await);
        let inboxes = Inboxes::new(target.stores.clone());
        let (session, _) = open(&inboxes).await;
        let sent =
            active.save(&[("db", &random_bytes(1, length))], None, Governor::default()).await;
        for (head, body) in sent.messages {
            assert!(session.post(Records { may_delay_sync: true, ..head }, body));
        }

        let mut receipts = session.receipt.subscribe();
        let first = *receipts.wait_for(|it| it.written == Some(sent.end)).await.unwrap();
        waited.push(first.synced == Some(Position::of(BASE)));
        assert!(!is_requested || session.post(Records::sync_request(), Vec::new()));
        assert!(receipt(&session, sent.end).await.is_some());
    }
    assert_eq!(waited, [true, true, false]);
}

/// Words that compress better at a higher level.
fn text(seed: u64, length: usize) -> Vec<u8> {
    let words =
        random_bytes(seed, length / 6).into_iter().map(|it| format!("{:05} ", 331 * u32::from(it)));
    String::from_iter(words).into_bytes()
}

#[tokio::test]
async fn files_that_are_saved_again_are_sent_as_deltas_and_stored_as_records() {
    let (one, other) = (text(1, 600_000), text(2, 40_000));
    let files = [("dump.rdb", &one[..]), ("other", &other)];
    let (active, target) = (Board::with(&files).await, Board::with(&files).await);
    let inboxes = Inboxes::new(target.stores.clone());
    let (session, base) = open(&inboxes).await;

    let [one, other] = [one, other].map(|old| [b"new", &old[..]].concat());
    let sent =
        active.save(&[("tmp1", &other), ("temp-7.rdb", &one)], base, Governor::default()).await;
    assert!(sent.bytes() < 5000, "{}", sent.bytes());
    assert!(sent.deliver_to(&session).await);

    let [written, stored] = [&active, &target].map(|board| board.stores.log_folder(&shop()));
    let written = fs::read(written.segments().join(BASE.to_string())).unwrap();
    let (mut reader, mut read) =
        (log::Reader::new(Arc::new(OsVfs::at(stored.inbox()))), written.clone());
    read.fill(0);
    reader.read(Position::of(BASE), &mut read).unwrap();
    assert!(read == written);
}

#[tokio::test]
async fn a_target_that_cannot_decode_a_delta_confirms_nothing_and_then_gets_plain_records() {
    let old = text(1, 100_000);
    let (active, target) = (Board::with(&[("a", &old)]).await, Board::with(&[("a", &old)]).await);
    let damaged = fs::File::options().write(true).open(target.file("a")).unwrap();
    damaged.write_all_at(b"damage", 50_000).unwrap();

    let inboxes = Inboxes::new(target.stores.clone());
    for is_first in [true, false] {
        let (session, base) = open(&inboxes).await;
        assert_eq!(base, is_first.then_some(BASE));
        let sent = active.save(&[("a.new", &old)], base, Governor::default()).await;
        assert_eq!(sent.deliver_to(&session).await, !is_first);
    }
}

#[tokio::test]
async fn a_short_write_within_a_file_costs_no_search() {
    let (board, bytes) = (Board::with(&[]).await, text(1, 90_000));
    let deltas = Deltas::new(Bases::of(&board.stores, &shop()));
    let searches = [(0, 30_000), (1 << 20, 30_000), (1 << 20, 90_000)].map(|(offset, length)| {
        let folder = temp_dir();
        let mut writer = Writer::new(folder.path()).unwrap();
        writer.cut(BASE);
        writer.append(&Change::Write {
            path: b"db",
            inode: 1,
            offset,
            bytes: &bytes[..length],
            mtime_ns: 0,
        });

        let (from, to) = (Position::of(BASE), writer.flush().unwrap());
        let (records, _) = log::read(folder.path(), from, to, usize::MAX).unwrap().unwrap();
        deltas.may_help(&records, from, BASE)
    });
    assert_eq!(searches, [true, false, true]);
}

#[tokio::test]
async fn only_a_slow_link_gets_a_higher_compression_level() {
    let (active, new) = (Board::with(&[]).await, text(1, 200_000));
    let mut sizes = Vec::new();
    for link_ms in [1, 10, 1000] {
        let (mut governor, cpu) = (Governor::default(), Duration::from_millis(1));
        governor.on_frame(Effort::Fastest, 60_000, cpu, cpu);
        governor.on_delivered(60_000, Duration::from_millis(link_ms));
        sizes.push(active.save(&[("a", &new)], None, governor).await.bytes());
    }
    assert!(sizes[0] == sizes[1] && sizes[2] < sizes[1], "{sizes:?}");
}
