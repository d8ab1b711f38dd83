//! The bulk protocol between two boards.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use hedgerow_core::base::bounded::{Blob, List, Text};
use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::interface::io::{Input, NotFetched, Transferred};
use hedgerow_network::swarm::{self, BulkStream, Swarm, SwarmConfig, SwarmEvent};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::deltas::{Fault, fetch_with};
use super::*;
use crate::Copies;
use crate::messages::{
    HeldState, ONLY_SEGMENTS, Request, Response, VERSION, VERSION_OF_SEGMENTS, Want, WireError,
    halves,
};
use crate::queue::Queue;
use crate::serve::legacy::spool::Packed;
use crate::worker::{StoreWorker, start};

const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";
pub(super) const TCP: &str = "/ip4/127.0.0.1/tcp/0";
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The large file of these tests.
const BYTES: usize = 3 << 20;

pub(super) struct Board {
    pub(super) id: NodeId,
    pub(super) home: Home,
    pub(super) swarm: Swarm,
    events: mpsc::Receiver<SwarmEvent>,
    pub(super) copies: Copies,
    outcomes: mpsc::Receiver<Input>,
    pub(super) queue: Queue,
}

impl Board {
    async fn new(seed: u8, listen: &str) -> Self {
        let config = SwarmConfig {
            identity: Keypair::from_seed(&[seed; 32]),
            listen: vec![listen.into()],
            mdns: false,
            agent: "test/1".into(),
        };
        let id = config.identity.public();
        let (swarm, events) = swarm::start(config).await.unwrap();
        let home = Home::new();
        let (store_workers, queue) = stores(&home);
        let (copies, outcomes) = Copies::new(store_workers);
        Self { id, home, swarm, events, copies, outcomes, queue }
    }

    async fn event<T>(&mut self, pick: impl Fn(SwarmEvent) -> Option<T>) -> T {
        let search = async {
            loop {
                if let Some(found) = pick(self.events.recv().await.unwrap()) {
                    return found;
                }
            }
        };
        timeout(TIMEOUT, search).await.expect("the event comes in time")
    }

    pub(super) async fn stream(&mut self) -> BulkStream {
        let bulk = |event| match event {
            SwarmEvent::Bulk { stream, .. } => Some(stream),
            _ => None,
        };
        self.event(bulk).await
    }

    async fn outcome(&mut self) -> Input {
        loop {
            match timeout(TIMEOUT, self.outcomes.recv()).await.expect("an outcome in time").unwrap()
            {
                Input::Sending(_) => {}
                outcome => return outcome,
            }
        }
    }

    /// The result of the last fetch.
    pub(super) async fn fetched(&mut self) -> Result<Transferred, NotFetched> {
        loop {
            match self.outcome().await {
                Input::Fetched { result, .. } => return result,
                Input::Garbled { .. } | Input::Spoilt { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Changes eight bytes in the middle of the large file, and captures the state.
    async fn capture(&mut self, seq: u64) {
        if seq == 1 {
            begin(&self.queue, &self.home.service(), 1, FRESH).await;
            fs::write(self.home.state().join("db"), random_bytes(1, BYTES)).unwrap();
        }
        let db = fs::File::options().write(true).open(self.home.state().join("db")).unwrap();
        db.write_all_at(&seq.to_le_bytes(), BYTES as u64 / 2).unwrap();
        captured(&self.queue, &self.home.service(), id(1, seq)).await.unwrap();
    }
}

/// A board that has a state, and one that may fetch it.
pub(super) async fn pair(listen: &str) -> (Board, Board) {
    let (mut a, mut b) = (Board::new(1, listen).await, Board::new(2, listen).await);
    assert!(a.swarm.dial(b.id, b.swarm.listen_addresses()));
    let connected = |event| matches!(event, SwarmEvent::Connected { .. }).then_some(());
    a.event(connected).await;
    b.event(connected).await;
    assert!(a.swarm.admit(b.id) && b.swarm.admit(a.id));
    a.capture(1).await;
    a.copies.serve(shop(), &[b.id], None);
    (a, b)
}

/// Fetches, while `a` answers on all streams that are opened. Returns how many were opened.
pub(super) async fn fetch(
    a: &mut Board,
    b: &mut Board,
    seq: u64,
) -> (Result<Transferred, NotFetched>, u32) {
    b.copies.fetch(&b.swarm, shop(), id(1, seq), a.id, None);
    let mut streams = 0;
    let serve = async {
        loop {
            if let Some(SwarmEvent::Bulk { peer, stream }) = a.events.recv().await {
                a.copies.on_stream(peer, stream);
                streams += 1;
            }
        }
    };
    let result = tokio::select! {
        never = serve => never,
        result = b.fetched() => result,
    };
    (result, streams)
}

/// The request of an older receiver that has no state.
pub(super) fn want(seq: u64) -> Want {
    Want {
        version: VERSION_OF_SEGMENTS,
        instance: shop(),
        id: id(1, seq),
        held: List::new(),
        accepts_deltas: false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_state_arrives_in_full_and_the_next_one_as_a_delta_on_the_same_stream() {
    for listen in [QUIC, TCP] {
        let (mut a, mut b) = pair(listen).await;
        let (first, streams) = fetch(&mut a, &mut b, 1).await;
        let first = first.unwrap();
        assert!(first.full && first.wire_bytes > BYTES as u64, "{first:?}");
        assert_eq!((first.state_bytes, streams), (BYTES as u64, 1));
        for seq in 2..=4 {
            a.capture(seq).await;
            let (next, streams) = fetch(&mut a, &mut b, seq).await;
            let next = next.unwrap();
            assert!(!next.full && next.wire_bytes < 8192, "{next:?}");
            assert_eq!(streams, 0, "the stream is used again");
        }
        assert_eq!(stored_states(&b.queue).await.last(), Some(&id(1, 4)));
        begin(&b.queue, &b.home.service(), 2, Begin::From(id(1, 4))).await;
        let db = |board: &Board| fs::read(board.home.state().join("db")).unwrap();
        assert!(db(&a) == db(&b));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_is_reported_when_a_service_should_start_from_it() {
    let (mut a, _b) = pair(QUIC).await;
    corrupt(&a);
    let service = a.home.service();
    let begun = on(&a.queue, move |worker| {
        start::begin(worker, &service, "state", Epoch(2), Begin::From(id(1, 1)))
    });
    assert!(begun.await.unwrap_err().to_string().contains("rotten"));
    assert!(matches!(a.outcome().await, Input::Spoilt { states, .. } if states[..] == [id(1, 1)]));
    assert_eq!(stored_states(&a.queue).await, []);
}

/// Flips a bit of the first state.
pub(super) fn corrupt(board: &Board) {
    let packs = board.home.0.join("copies/shop.0/states");
    let pack = fs::read_dir(packs).unwrap().next().unwrap().unwrap().path();
    let pack = fs::File::options().read(true).write(true).open(pack).unwrap();
    let (mut byte, at) = ([0], BYTES as u64 / 3);
    pack.read_exact_at(&mut byte, at).unwrap();
    pack.write_all_at(&[byte[0] ^ 4], at).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_is_reported_when_it_is_fetched_and_the_next_capture_does_not_use_it() {
    let (mut a, mut b) = pair(QUIC).await;
    corrupt(&a);
    let (refused, _) = fetch(&mut a, &mut b, 1).await;
    assert!(refused.unwrap_err().why.contains("rotten"));
    match a.outcome().await {
        Input::Spoilt { instance, states } => {
            assert_eq!((instance, &states[..]), (shop(), &[id(1, 1)][..]))
        }
        other => panic!("{other:?}"),
    }
    // A missing state is reported again whenever it is asked for.
    assert!(fetch(&mut a, &mut b, 1).await.0.is_err());
    assert!(matches!(a.outcome().await, Input::Spoilt { states, .. } if states[..] == [id(1, 1)]));
    a.capture(2).await;
    assert!(fetch(&mut a, &mut b, 2).await.0.unwrap().full);
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_that_arrived_before_a_stream_broke_are_not_sent_again() {
    let (mut a, mut b) = pair(QUIC).await;
    b.copies.fetch(&b.swarm, shop(), id(1, 1), a.id, None);
    let (mut incoming, mut outgoing) = halves(a.stream().await);
    incoming.receive::<Request>(TIMEOUT).await.unwrap();
    outgoing.send(&Response::Refused(Text::capped(ONLY_SEGMENTS))).await.unwrap();
    let Some(Request::Want(wanted)) = incoming.receive(TIMEOUT).await.unwrap() else { panic!() };
    assert_eq!(*wanted, want(1));
    let packed = on(&a.queue, move |worker| Packed::of(worker, &want(1)).unwrap()).await;
    let header = packed.header.bytes();
    let header_bytes = header.len() as u32;
    outgoing.send(&Response::Begin { header_bytes, all: false }).await.unwrap();
    outgoing.raw(header).await.unwrap();
    // Sends two thirds of the segments, until the receiver confirms them. It reads later segments only when
    // it has stored the earlier ones.
    let part = packed.count() * 2 / 3;
    let send = async {
        for index in 0..part {
            outgoing.raw(&packed.segment(index).await.unwrap()).await.unwrap();
        }
        outgoing.raw(&packed.segment(part).await.unwrap()[..100]).await.unwrap();
    };
    let end = header.len() as u64 + (0..part).map(|index| packed.len(index)).sum::<u64>();
    let receive = async {
        loop {
            match incoming.receive(TIMEOUT).await.unwrap() {
                Some(Request::Consumed(total)) if total >= end - (16 << 10) => break,
                Some(Request::Consumed(_) | Request::Missing(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    };
    tokio::join!(send, receive);
    drop((incoming, outgoing));
    let broke = b.fetched().await.unwrap_err();
    assert!(broke.why.contains("the stream broke"), "{broke}");
    assert!(stored_states(&b.queue).await.is_empty(), "a part is not a state");

    let (again, _) = fetch_with(&mut a, &mut b, 1, Fault::OldSender).await;
    let again = again.unwrap();
    assert!(again.full && again.wire_bytes < BYTES as u64 / 2, "{again:?}");
    assert_eq!(stored_states(&b.queue).await, [id(1, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_may_not_fetch_is_refused_and_may_ask_again_on_the_same_stream() {
    let (mut a, mut b) = pair(TCP).await;
    a.copies.serve(shop(), &[], None);
    let (refused, streams) = fetch(&mut a, &mut b, 1).await;
    assert!(refused.unwrap_err().why.contains("gives no snapshots"));
    assert_eq!(streams, 1);
    a.copies.serve(shop(), &[b.id], None);
    let (unknown, streams) = fetch(&mut a, &mut b, 7).await;
    let unknown = unknown.unwrap_err();
    assert!(unknown.why.contains("no complete snapshot 1.7"), "{unknown}");
    let (fetched, more) = fetch(&mut a, &mut b, 1).await;
    assert!(fetched.is_ok() && streams + more == 0, "{fetched:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_fetch_replaces_the_one_in_progress() {
    let (mut a, mut b) = pair(QUIC).await;
    a.capture(2).await;
    b.copies.fetch(&b.swarm, shop(), id(1, 1), a.id, None);
    let _never_answered = a.stream().await;
    b.copies.fetch(&b.swarm, shop(), id(1, 2), a.id, None);
    let stream = a.stream().await;
    a.copies.on_stream(b.id, stream);
    match b.outcome().await {
        Input::Fetched { id: which, result, .. } => {
            assert_eq!((which, result.is_ok()), (id(1, 2), true));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_in_progress_is_restarted_when_its_board_has_come_back() {
    let (mut a, mut b) = pair(QUIC).await;
    b.copies.fetch(&b.swarm, shop(), id(1, 1), a.id, None);
    // This stream leads to an earlier process of the board, so no answer comes.
    let _unanswered = a.stream().await;
    b.copies.on_admitted(&a.id);
    let stream = a.stream().await;
    a.copies.on_stream(b.id, stream);
    b.fetched().await.unwrap();
    assert_eq!(stored_states(&b.queue).await, [id(1, 1)]);
}

/// Sends these messages to the board that has the state. Returns what it reports about them.
async fn report_after(a: &mut Board, b: &Board, messages: Vec<Vec<u8>>) -> Input {
    let (opened, accepted) = tokio::join!(b.swarm.open_bulk(a.id), a.stream());
    a.copies.on_stream(b.id, accepted);
    let mut stream = opened.unwrap();
    for message in messages {
        stream.write_all(&message).await.unwrap();
    }
    stream.flush().await.unwrap();
    let outcome = a.outcome().await;
    // The stream is closed, whatever was in transit.
    let mut rest = Vec::new();
    let _end_or_reset = timeout(TIMEOUT, stream.read_to_end(&mut rest)).await.expect("an end");
    outcome
}

pub(super) fn message(value: &impl serde::Serialize) -> Vec<u8> {
    let body = hedgerow_core::base::codec::encode(value).unwrap();
    [&(body.len() as u32).to_le_bytes()[..], &body].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_breaks_a_rule_is_reported_and_disconnected() {
    let (mut a, mut b) = pair(QUIC).await;
    let wanted = message(&Request::Want(Box::new(want(1))));
    let delta = message(&Request::Want(Box::new(Want { version: VERSION, ..want(1) })));
    let cases = [
        ("no place", vec![delta.clone(), message(&Request::Done(u32::MAX))]),
        (
            "never sent",
            vec![delta, message(&Request::Done(0)), message(&Request::Consumed(u64::MAX))],
        ),
        ("announced", vec![vec![0xff; 8]]),
        ("malformed", vec![vec![2, 0, 0, 0, 9, 9]]),
        ("answer to nothing", vec![message(&Request::Consumed(1))]),
        ("never sent", vec![wanted.clone(), message(&Request::Consumed(u64::MAX))]),
        ("not a credit", vec![wanted.clone(), message(&Request::Missing(Blob::default()))]),
        ("not a credit", vec![wanted.clone(), message(&Request::Consumed(0))]),
    ];
    for (expected, messages) in cases {
        match report_after(&mut a, &b, messages).await {
            Input::Garbled { what, .. } => assert!(what.contains(expected), "{what}"),
            other => panic!("{other:?}"),
        }
    }
    // The board itself continues as usual.
    assert!(fetch(&mut a, &mut b, 1).await.0.is_ok());
}

/// Answers `b`'s fetch with these messages. Returns how the fetch ended.
async fn answered(a: &mut Board, b: &mut Board, responses: Vec<Response>, raw: &[u8]) -> String {
    b.copies.fetch(&b.swarm, shop(), id(1, 1), a.id, None);
    let (mut incoming, mut outgoing) = halves(a.stream().await);
    assert!(matches!(incoming.receive(TIMEOUT).await.unwrap(), Some(Request::Want(_))));
    for response in responses {
        outgoing.send(&response).await.unwrap();
    }
    // The other side may have closed the stream already.
    let _ = outgoing.raw(raw).await;
    let error = b.fetched().await.unwrap_err();
    let end = loop {
        match incoming.receive::<Request>(TIMEOUT).await {
            Ok(Some(_)) => {}
            other => break other,
        }
    };
    assert!(matches!(end, Ok(None) | Err(WireError::Io(_))), "{end:?}");
    error.why
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sender_that_breaks_a_rule_changes_nothing() {
    let (mut a, mut b) = pair(TCP).await;
    a.capture(2).await;
    let packed = |seq| move |worker: &mut StoreWorker| Packed::of(worker, &want(seq)).unwrap();
    let (right, other) = (on(&a.queue, packed(1)).await, on(&a.queue, packed(2)).await);
    let begins =
        |header_bytes: usize, all| Response::Begin { header_bytes: header_bytes as u32, all };

    let error = answered(&mut a, &mut b, vec![begins(64 << 20, true)], &[]).await;
    assert!(error.contains("a header of"), "{error}");
    let error = answered(&mut a, &mut b, vec![Response::Wait, begins(40, true)], &[7; 40]).await;
    assert!(error.contains("transfer header"), "{error}");
    let header = other.header.bytes();
    let error = answered(&mut a, &mut b, vec![begins(header.len(), true)], header).await;
    assert!(error.contains("instead"), "{error}");
    let header = right.header.bytes();
    let mut bytes = header.to_vec();
    bytes.extend(vec![7; right.len(0) as usize]);
    let error = answered(&mut a, &mut b, vec![begins(header.len(), true)], &bytes).await;
    assert!(error.contains("its hash is"), "{error}");

    assert!(stored_states(&b.queue).await.is_empty());
    assert!(fetch(&mut a, &mut b, 1).await.0.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ancestor_is_one_that_both_sides_have_with_the_same_content() {
    let (mut a, _b) = pair(QUIC).await;
    a.capture(2).await;
    let header = |held: Vec<HeldState>| {
        let want = Want { held: List::capped(held), ..want(2) };
        on(&a.queue, move |worker| Packed::of(worker, &want).unwrap().header)
    };
    let hash =
        on(&a.queue, |worker| worker.storage.manifests.store().unwrap().states("states")[0].hash)
            .await;
    assert_eq!(header(vec![]).await.from, None);
    assert_eq!(header(vec![HeldState { id: id(1, 1), hash: [7; 32] }]).await.from, None);
    assert_eq!(header(vec![HeldState { id: id(1, 1), hash: hash.0 }]).await.from, Some(hash));
}
