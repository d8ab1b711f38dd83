//! States in place between two boards.

use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::Digest16;
use hedgerow_files::direct::Key;
use hedgerow_files::direct::noise::Suite;
use hedgerow_replication::delta::{DeltaReceiver, Head};
use hedgerow_volume::scan::Scan;

use super::bulk::{Board, TCP, TIMEOUT, fetch, pair, want};
use super::deltas::{Fault, fetch_with};
use super::*;
use crate::fetch::Channel;
use crate::layout::{FOLDER, STATES, home};
use crate::messages::link::Offer;
use crate::messages::{
    HeldState, Request, Response, VERSION, VERSION_OF_DELTAS, VERSION_WITHOUT_LINK, Want, halves,
    items,
};
use crate::site::suitable::can_hold_volume;
use crate::state::ckpt;
use crate::worker::StoreWorker;

const MB: usize = 1_000_000;

fn private_folder(board: &Board) -> PathBuf {
    home(&board.home.0.join("copies/shop.0")).join(FOLDER)
}

/// Writes files into the private folder, and keeps it as a state.
async fn keep(board: &Board, seq: u64, files: &[(&str, &[u8])]) {
    on(&board.queue, |worker| worker.storage.volume().map(drop).unwrap()).await;
    for (name, bytes) in files {
        fs::write(private_folder(board).join(name), bytes).unwrap();
    }
    let kept = on(&board.queue, move |worker| {
        worker.storage.in_place().before_keep().unwrap();
        let volume = worker.storage.volume().unwrap();
        volume.rescan(&Scan::default()).and_then(|_| volume.keep(ckpt(id(1, seq))))
    });
    kept.await.unwrap();
}

fn assert_equal_files(a: &Board, b: &Board) {
    for entry in fs::read_dir(private_folder(a)).unwrap().map(Result::unwrap) {
        let copy = private_folder(b).join(entry.file_name());
        assert!(fs::read(&copy).unwrap() == fs::read(entry.path()).unwrap(), "{copy:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_content_crosses_the_link() {
    let (mut a, mut b) = pair(TCP).await;
    fetch(&mut a, &mut b, 1).await.0.unwrap();
    let (db, photo) = (fs::read(a.home.state().join("db")).unwrap(), random_bytes(2, 2 * MB));
    let text = "a line of text\n".repeat(100_000).into_bytes();
    let names: Vec<_> = (0..300).map(|it| format!("small-{it}")).collect();
    let mut files: Vec<_> = names.iter().map(|it| (&it[..], it.as_bytes())).collect();
    files.extend([("db", &db[..]), ("photo", &photo), ("copy", &photo), ("text", &text)]);
    keep(&a, 2, &files).await;
    let first = fetch(&mut a, &mut b, 2).await.0.unwrap();
    assert!(first.wire_bytes < 2_100_000, "{first:?}");
    keep(&a, 3, &[("later copy", &photo), ("note", b"new")]).await;
    let (next, streams) = fetch(&mut a, &mut b, 3).await;
    assert!(next.as_ref().unwrap().wire_bytes < 6000 && streams == 0, "{next:?}");
    assert_eq!(stored_states(&b.queue).await, [id(1, 1), id(1, 2), id(1, 3)]);
    assert_equal_files(&a, &b);
}

/// Both boards have the state 1.2 with the file `dump`. The sender has 1.3, which also has `dump.new`. That file has a new
/// byte after each `step` bytes.
async fn saved_again(bytes: usize, step: usize) -> (Board, Board) {
    let (mut a, mut b) = pair(TCP).await;
    let old = random_bytes(2, bytes);
    keep(&a, 2, &[("dump", &old)]).await;
    fetch(&mut a, &mut b, 2).await.0.unwrap();

    let new = Vec::from_iter(old.chunks(step)).join(&b'!');
    keep(&a, 3, &[("dump.new", &[b"!", &new[..]].concat())]).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_saved_again_costs_less_than_its_hashes() {
    let (mut a, mut b) = saved_again(5 * MB, MB).await;
    let fetched = fetch(&mut a, &mut b, 3).await.0.unwrap();
    assert!(fetched.wire_bytes < 1500, "{fetched:?}");
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_in_the_middle_of_a_save_does_not_end_the_deltas() {
    let (mut a, mut b) = pair(TCP).await;
    let old = random_bytes(2, 3 * MB);
    let new = [b"!", &old[..]].concat();
    keep(&a, 2, &[("dump", &old), ("dump.new", &new[..MB + MB / 8])]).await;
    fetch(&mut a, &mut b, 2).await.0.unwrap();

    keep(&a, 3, &[("dump.new", &new)]).await;
    let fetched = fetch(&mut a, &mut b, 3).await.0.unwrap();
    assert!(fetched.wire_bytes < 3000, "{fetched:?}");
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_many_changes_is_pulled_as_deltas() {
    let (mut a, mut b) = saved_again(3 * MB, 200).await;
    let fetched = fetch(&mut a, &mut b, 3).await.0.unwrap();
    assert!(fetched.wire_bytes < MB as u64 / 2, "{fetched:?}");
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_whose_old_file_is_damaged_gets_the_plain_chunks() {
    let (mut a, mut b) = saved_again(MB, MB).await;
    let old = fs::File::options().write(true).open(private_folder(&b).join("dump")).unwrap();
    old.write_all_at(b"damage", MB as u64 / 2).unwrap();

    fetch(&mut a, &mut b, 3).await.0.unwrap();
    let new = |board| fs::read(private_folder(board).join("dump.new")).unwrap();
    assert!(new(&a) == new(&b));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_knows_no_deltas_of_files_gets_all_rows() {
    let (mut a, b) = saved_again(MB, MB).await;
    let base = on(&a.queue, |worker| worker.storage.in_place().kept_root(id(1, 2))).await;
    let held = List::capped([HeldState { id: id(1, 2), hash: base.unwrap().unwrap().hash() }]);
    let mut channel = ask(&mut a, &b, Want { version: VERSION, held, ..want(3) }).await;

    let frame = loop {
        match channel.incoming.receive(TIMEOUT).await.unwrap().unwrap() {
            Response::Root { base, has_deltas, .. } => assert!(base.is_some() && !has_deltas),
            Response::Frame { bytes } => break channel.take(bytes as usize).await.unwrap(),
            other => assert_eq!(other, Response::Wait),
        }
    };
    assert!(frame.len() > MB / 512 && items::unpack(&frame).unwrap().len().is_multiple_of(2));
}

/// Both boards know each other's address, and the sender has the large state 1.2.
async fn pair_in_one_network() -> (Board, Board) {
    let (a, b) = pair(TCP).await;
    a.copies.feeds.use_swarm(&a.swarm);
    keep(&a, 2, &[("film", &random_bytes(2, 3 * MB))]).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread")]
async fn large_states_arrive_on_a_link_and_small_ones_follow_them() {
    let (mut a, mut b) = pair_in_one_network().await;
    fetch(&mut a, &mut b, 2).await.0.unwrap();

    for (seq, bytes) in [(3, 10), (4, 3 * MB)] {
        keep(&a, seq, &[(seq.to_string().as_str(), &random_bytes(seq, bytes))]).await;
        let (fetched, new_streams) = fetch(&mut a, &mut b, seq).await;
        assert!(fetched.is_ok() && new_streams == 0, "{fetched:?}");
    }
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_cannot_be_reached_or_knows_no_link_stays_on_its_stream() {
    let (mut a, b) = pair_in_one_network().await;
    let next = async |channel: &mut Channel| loop {
        match channel.incoming.receive(TIMEOUT).await.unwrap().unwrap() {
            Response::Wait => {}
            response => break response,
        }
    };

    let mut older = ask(&mut a, &b, Want { version: VERSION_WITHOUT_LINK, ..want(2) }).await;
    assert!(matches!(next(&mut older).await, Response::Root { .. }));

    let mut channel = ask(&mut a, &b, Want { version: VERSION, ..want(2) }).await;
    let Response::WantsLink(ip) = next(&mut channel).await else { panic!("it asks for no link") };
    // This socket keeps its port, and refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind((ip, 0).into()).unwrap();
    let offer = Offer { port: closed.local_addr().unwrap().port(), key: Key::random() };
    channel.outgoing.send(&Request::Offer(Some((offer, Suite::Aes)))).await.unwrap();

    assert_eq!(next(&mut channel).await, Response::Linked(None));
    assert!(matches!(next(&mut channel).await, Response::Root { .. }));
}

/// Opens a stream from `b` to `a`, and sends this request.
async fn ask(a: &mut Board, b: &Board, want: Want) -> Channel {
    let (near, far) = tokio::join!(b.swarm.open_bulk(a.id), a.stream());
    a.copies.on_stream(b.id, far);
    let mut channel = Channel::new(halves(near.unwrap()));
    channel.outgoing.send(&Request::Want(Box::new(want))).await.unwrap();
    channel
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_transfer_stores_nothing_and_resumes_towards_a_newer_state() {
    let (mut a, mut b) = pair(TCP).await;
    keep(&a, 2, &[("film", &random_bytes(2, 12 * MB))]).await;
    assert!(fetch_with(&mut a, &mut b, 2, Fault::FlipAt(MB / 10)).await.0.is_err());
    assert!(fetch_with(&mut a, &mut b, 2, Fault::CutAt(9 * MB)).await.0.is_err());
    assert_eq!(stored_states(&b.queue).await, []);
    // As after a restart: only what was synced is left.
    on(&b.queue, |worker| worker.storage.in_place().close_volume()).await;
    keep(&a, 3, &[("note", b"new")]).await;
    let (rest, bytes) = fetch_with(&mut a, &mut b, 3, Fault::None).await;
    assert!(rest.unwrap().full && bytes < 6 * MB, "{bytes}");
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_has_lost_a_file_drops_its_state_and_gets_the_file_again() {
    let (mut a, mut b) = pair(TCP).await;
    let log = random_bytes(2, 3 * MB);
    keep(&a, 2, &[("log", &log[..MB])]).await;
    fetch(&mut a, &mut b, 2).await.0.unwrap();
    fs::remove_file(private_folder(&b).join("log")).unwrap();
    keep(&a, 3, &[("log", &log)]).await;
    let failed = fetch(&mut a, &mut b, 3).await.0.unwrap_err();
    assert!(!failed.own_disk && failed.why.contains("copied again"), "{failed:?}");
    assert_eq!(stored_states(&b.queue).await, []);
    fetch(&mut a, &mut b, 3).await.0.unwrap();
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_notices_what_another_program_does_to_its_folder() {
    let (mut a, mut b) = pair(TCP).await;
    keep(&a, 2, &[("orders", b"one")]).await;
    let faults: [fn(&Path) -> std::io::Result<()>; 4] = [
        |it| fs::write(it.join("3"), "edited"),
        |it| fs::remove_file(it.join("4")),
        |it| fs::remove_dir_all(it),
        |it| fs::remove_dir_all(it.with_file_name("index")),
    ];
    let is_lost = |worker: &mut StoreWorker| {
        worker.storage.check_standby("state");
        worker.storage.has_lost_newest(id(1, 2).epoch)
    };
    for (seq, fault) in (3..).zip(faults) {
        // A new file, because the packs have a second copy of overwritten content.
        keep(&a, seq, &[(seq.to_string().as_str(), format!("order {seq}").as_bytes())]).await;
        fetch(&mut a, &mut b, seq).await.0.unwrap();
        assert!(!on(&b.queue, is_lost).await, "{seq}");
        fault(&private_folder(&b)).unwrap();
        assert!(on(&b.queue, is_lost).await, "{seq}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fold_does_not_hide_an_edit() {
    let (mut a, mut b) = pair(TCP).await;
    let mut db = random_bytes(2, MB / 10);
    keep(&a, 2, &[("db", &db)]).await;
    fetch(&mut a, &mut b, 2).await.0.unwrap();
    fs::write(private_folder(&b).join("db"), random_bytes(3, MB / 5)).unwrap();
    db.push(1);
    keep(&a, 3, &[("db", &db)]).await;
    assert!(fetch(&mut a, &mut b, 3).await.0.is_err());
    fetch(&mut a, &mut b, 3).await.0.unwrap();
    assert_equal_files(&a, &b);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_target_gets_a_delta_of_a_state_that_stays_pinned() {
    let (mut a, b) = pair(TCP).await;
    keep(&a, 2, &[("orders", b"one")]).await;
    let mut channel = ask(&mut a, &b, Want { version: VERSION_OF_DELTAS, ..want(2) }).await;
    let mut begun = None;
    let frame = loop {
        match channel.incoming.receive(TIMEOUT).await.unwrap().unwrap() {
            Response::Delta { head, all: true } => begun = Head::open(&head).ok(),
            Response::Frame { bytes } => break channel.take(bytes as usize).await.unwrap(),
            other => assert_eq!(other, Response::Wait),
        }
    };
    assert_eq!(
        on(&a.queue, |worker| worker.storage.catalog.pins.states().next()).await,
        Some(id(1, 2))
    );
    let stored = on(&b.queue, move |worker| {
        let store = worker.storage.manifests.store().unwrap();
        let mut receiver = DeltaReceiver::open(store, STATES, begun.unwrap())?;
        receiver.accept(&frame)?;
        receiver.finish(store).map(drop)
    });
    stored.await.unwrap();
    begin(&b.queue, &b.home.service(), 2, Begin::From(id(1, 2))).await;
    assert_eq!(fs::read(b.home.state().join("orders")).unwrap(), b"one");
}

#[test]
fn an_unknown_file_system_holds_no_volume() {
    assert!(!can_hold_volume(Path::new("/proc")));
}

/// A board without revisions. The flag says whether its program is on trial.
#[derive(Debug)]
struct ProgramTrial(Arc<AtomicBool>);

impl crate::board::Board for ProgramTrial {
    fn is_program_on_trial(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    fn revision_of(&self, _: &str, _: Digest16) -> Option<u32> {
        None
    }

    fn is_rollback(&self, _: &str, _: Digest16) -> bool {
        false
    }
}

#[tokio::test]
async fn a_board_keeps_its_format_until_a_new_program_is_committed() {
    let home = Home::new();
    let (workers, queue) = stores(&home);
    on(&queue, |worker| worker.storage.manifests.make()).await.unwrap();
    let is_on_trial = Arc::new(AtomicBool::new(true));
    workers.set_board(ProgramTrial(is_on_trial.clone()));
    assert!(!on(&queue, |worker| worker.site.accepts_in_place()).await);
    assert!(!queue.site.may_compress());
    is_on_trial.store(false, Ordering::Release);
    assert!(queue.site.may_compress());
    assert!(on(&queue, |worker| worker.site.accepts_in_place()).await);
    // A later trial goes back to a release that knows the volume.
    on(&queue, |worker| worker.storage.volume().map(drop)).await.unwrap();
    is_on_trial.store(true, Ordering::Release);
    assert!(on(&queue, |worker| worker.site.accepts_in_place()).await);
}
