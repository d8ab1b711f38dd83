//! Deltas between two boards over a link that breaks, and with a board of an older release.

use futures::{AsyncReadExt, AsyncWriteExt};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::{NotFetched, Transferred};
use hedgerow_replication::delta::Encoder;

use super::bulk::{Board, TCP, TIMEOUT, corrupt, fetch, message, pair};
use super::*;
use crate::layout::STATES;
use crate::messages::{ONLY_SEGMENTS, Request, Response, halves};
use crate::state::ckpt;

#[derive(Clone, Copy)]
pub(super) enum Fault {
    None,
    CutAt(usize),
    FlipAt(usize),
    /// The sender refuses the first request as an older board does.
    OldSender,
}

/// Fetches over a link with a fault. Also returns the bytes that the link has delivered.
pub(super) async fn fetch_with(
    a: &mut Board,
    b: &mut Board,
    seq: u64,
    fault: Fault,
) -> (Result<Transferred, NotFetched>, usize) {
    b.copies.fetch(&b.swarm, shop(), id(1, seq), a.id, None);
    let mut near = a.stream().await;
    if matches!(fault, Fault::OldSender) {
        let mut length = [0; 4];
        near.read_exact(&mut length).await.unwrap();
        near.read_exact(&mut vec![0; u32::from_le_bytes(length) as usize]).await.unwrap();
        near.write_all(&message(&Response::Refused(Text::capped(ONLY_SEGMENTS)))).await.unwrap();
    }
    let (served, far) = tokio::join!(a.swarm.open_bulk(b.id), b.stream());
    a.copies.on_stream(b.id, served.unwrap());
    let ((requests, mut to_b), (mut answers, mut to_a)) = (near.split(), far.split());
    let mut delivered = 0;
    let forward = async {
        let mut piece = [0; 1400];
        while let Ok(count @ 1..) = answers.read(&mut piece).await {
            match fault {
                Fault::CutAt(at) if delivered >= at => break,
                Fault::FlipAt(at) if (delivered..delivered + count).contains(&at) => {
                    piece[at - delivered] ^= 1
                }
                _ => {}
            }
            delivered += count;
            let _ = to_b.write_all(&piece[..count]).await;
        }
        let _ = to_b.close().await;
    };
    let link = async {
        tokio::join!(forward, futures::io::copy(requests, &mut to_a), std::future::pending::<()>())
    };
    let result = tokio::select! {
        _ = link => unreachable!(),
        result = b.fetched() => result,
    };
    (result, delivered)
}

async fn capture_db(board: &Board, seq: u64, db: &[u8]) {
    fs::write(board.home.state().join("db"), db).unwrap();
    captured(&board.queue, &board.home.service(), id(1, seq)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn ten_cuts_in_20_mb_send_less_than_a_twentieth_twice() {
    const BYTES: usize = 20_000_000;
    let (mut a, mut b) = pair(TCP).await;
    capture_db(&a, 2, &random_bytes(2, BYTES)).await;
    let mut sum = 0;
    for draw in random_bytes(3, 10) {
        let (cut, bytes) =
            fetch_with(&mut a, &mut b, 2, Fault::CutAt(1000 + usize::from(draw) * 7801)).await;
        assert!(cut.unwrap_err().why.contains("the stream broke"));
        sum += bytes;
    }
    let (result, bytes) = fetch_with(&mut a, &mut b, 2, Fault::None).await;
    result.unwrap();
    let twice = sum + bytes - BYTES;
    println!("sent twice: {:.1} %", twice as f64 * 100.0 / BYTES as f64);
    assert!(twice < BYTES / 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_with_a_flipped_bit_is_named_and_fetched_again() {
    let (mut a, mut b) = pair(TCP).await;
    let why = fetch_with(&mut a, &mut b, 1, Fault::FlipAt(2_500_000)).await.0.unwrap_err().why;
    assert!(why.contains("begins with chunk 152 is damaged"), "{why}");
    assert!(fetch(&mut a, &mut b, 1).await.0.unwrap().wire_bytes < 800_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_content_is_sent_again_only_in_the_older_version() {
    for (fault, bytes) in [(Fault::None, 0..1000), (Fault::OldSender, 1_000_000..1_100_000)] {
        let (mut a, mut b) = pair(TCP).await;
        fetch(&mut a, &mut b, 1).await.0.unwrap();
        b.copies.on_admitted(&a.id);
        capture_db(&a, 2, &random_bytes(1, 1_000_005)[5..]).await;
        let cost = fetch_with(&mut a, &mut b, 2, fault).await.0.unwrap();
        assert!(!cost.full && bytes.contains(&cost.wire_bytes), "{cost:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_that_is_too_long_is_refused_before_it_is_read() {
    let (mut a, mut b) = pair(TCP).await;
    let head = on(&a.queue, |worker| {
        let state =
            worker.storage.manifests.store().unwrap().manifest(STATES, ckpt(id(1, 1))).unwrap();
        Encoder::new(&state, None).head().to_bytes()
    });
    let head = head.await.try_into().unwrap();
    b.copies.fetch(&b.swarm, shop(), id(1, 1), a.id, None);
    let (mut incoming, mut outgoing) = halves(a.stream().await);
    incoming.receive::<Request>(TIMEOUT).await.unwrap();
    outgoing.send(&Response::Delta { head, all: true }).await.unwrap();
    outgoing.send(&Response::Frame { bytes: u32::MAX }).await.unwrap();
    assert!(b.fetched().await.unwrap_err().why.contains("too long"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_chunk_on_the_standby_is_named_and_the_whole_state_is_fetched() {
    let (mut a, mut b) = pair(TCP).await;
    fetch(&mut a, &mut b, 1).await.0.unwrap();
    corrupt(&b);
    capture_db(&a, 2, &random_bytes(1, 2_000_000)[5..]).await;
    let why = fetch(&mut a, &mut b, 2).await.0.unwrap_err().why;
    assert!(why.contains(".pack is rotten"), "{why}");
    assert_eq!(on(&b.queue, |worker| worker.storage.stored_states().unwrap()).await, []);
    fetch_with(&mut a, &mut b, 2, Fault::CutAt(1_500_000)).await.0.unwrap_err();
    let rest = fetch(&mut a, &mut b, 2).await.0.unwrap();
    assert!(rest.full && rest.wire_bytes < 1_000_000, "{rest:?}");
}
