//! Boards that give each other blobs of images, over a real swarm on the loopback interface.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use hedgerow_copies::messages::{Incoming, Outgoing, Request, WireError, halves};
use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_network::swarm::{self, Contact, Plan, Swarm, SwarmConfig, SwarmEvent};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::fetch::{BlobFetcher, Wanted};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
/// More than the largest window of a transfer.
const BYTES: usize = 5 << 20;

struct Board {
    id: NodeId,
    swarm: Swarm,
    events: mpsc::Receiver<SwarmEvent>,
}

/// A file that is removed after the test.
struct Blob(tempfile::TempPath);

impl Blob {
    fn new(content: &[u8]) -> Self {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        fs::write(&path, content).unwrap();
        Self(path)
    }

    fn open(&self) -> File {
        File::options().read(true).write(true).open(&self.0).unwrap()
    }
}

impl Board {
    async fn new(seed: u8) -> Self {
        let config = SwarmConfig {
            identity: Keypair::from_seed(&[seed; 32]),
            listen: vec!["/ip4/127.0.0.1/udp/0/quic-v1".into()],
            mdns: false,
            agent: "test/1".into(),
        };
        let id = config.identity.public();
        let (swarm, events) = swarm::start(config).await.unwrap();
        Self { id, swarm, events }
    }

    async fn connected(&mut self) {
        let connected = async {
            while !matches!(self.events.recv().await.unwrap(), SwarmEvent::Connected { .. }) {}
        };
        timeout(TIMEOUT, connected).await.unwrap();
    }

    async fn stream(&mut self) -> BulkStream {
        let stream = async {
            loop {
                if let SwarmEvent::Parts { stream, .. } = self.events.recv().await.unwrap() {
                    return stream;
                }
            }
        };
        timeout(TIMEOUT, stream).await.unwrap()
    }

    /// Answers all requests with what `find` finds.
    fn serve(mut self, find: impl Fn() -> Found + Clone + Send + 'static) {
        tokio::spawn(async move {
            let slots = Arc::new(Semaphore::new(SENT_MAX));
            loop {
                let (stream, find, slots) = (self.stream().await, find.clone(), slots.clone());
                tokio::spawn(async move { serve(&slots, stream, move |_| find()).await });
            }
        });
    }
}

/// A board that wants blobs, and others that it has admitted.
async fn mesh(others: u8) -> (Swarm, mpsc::Receiver<SwarmEvent>, Vec<Board>) {
    let mut wants = Board::new(1).await;
    let mut all = Vec::new();
    for seed in 2..2 + others {
        let mut other = Board::new(seed).await;
        assert!(wants.swarm.dial(other.id, other.swarm.listen_addresses()));
        wants.connected().await;
        other.connected().await;
        assert!(wants.swarm.admit(other.id));
        all.push(other);
    }
    (wants.swarm, wants.events, all)
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(content)))
}

/// The content that arrives, if a board gives it.
async fn wanted(swarm: &Swarm, content: &[u8]) -> Option<Vec<u8>> {
    wanted_of(None, swarm, content).await
}

async fn wanted_of(only: Option<NodeId>, swarm: &Swarm, content: &[u8]) -> Option<Vec<u8>> {
    let (swarm, digest, size) = (swarm.clone(), digest(content), content.len() as u64);
    let copy = spawn_blocking(move || {
        let to = Blob::new(b"");
        let is_found = BlobFetcher::default()
            .copy(&swarm, Wanted { digest: &digest, size, only }, &mut to.open())
            .unwrap();
        is_found.then(|| fs::read(&to.0).unwrap())
    });
    timeout(TIMEOUT, copy).await.expect("in time").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_sends_something_else_or_dies_is_replaced_by_the_next_one() {
    let (swarm, _events, mut others) = mesh(3).await;
    others.iter().for_each(|other| assert!(other.swarm.admit(swarm_id())));
    let content = hedgerow_testkit::random_bytes(0, BYTES);
    let blob = Arc::new(Blob::new(&content));
    let failed = Arc::new(AtomicU32::new(0));
    // The right board has the blob only after both others have failed.
    let (right, failures) = (blob.clone(), failed.clone());
    others.pop().unwrap().serve(move || match failures.load(Ordering::SeqCst) {
        2.. => Found::All(right.open()),
        _ => Found::Some(0),
    });
    let (wrong, failures) = (Arc::new(Blob::new(b"something else")), failed.clone());
    others.pop().unwrap().serve(move || {
        failures.fetch_add(1, Ordering::SeqCst);
        Found::All(wrong.open())
    });
    let mut dies = others.pop().unwrap();
    let death = tokio::spawn(async move {
        // The first request may have had no result, because the other board was faster.
        loop {
            let (mut incoming, mut outgoing) = halves(dies.stream().await);
            let _: Option<BlobRequest> = incoming.receive(TIMEOUT).await.unwrap();
            if outgoing.send(&Answer::Here(BYTES as u64)).await.is_ok()
                && let Ok(Some(BlobRequest::Send)) = incoming.receive(TIMEOUT).await
            {
                outgoing.raw(&[7; 1000]).await.unwrap();
                failed.fetch_add(1, Ordering::SeqCst);
                return;
            }
        }
    });
    assert!(wanted(&swarm, &content).await == Some(content));
    death.await.unwrap();
}

fn swarm_id() -> NodeId {
    Keypair::from_seed(&[1; 32]).public()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_refuses_the_protocol_counts_as_one_without_the_blob() {
    // The other board has not admitted this one, so it offers no more than an older release does.
    let (swarm, _events, mut others) = mesh(1).await;
    assert_eq!(wanted(&swarm, b"part").await, None);
    let mut other = others.pop().unwrap();
    while let Ok(event) = other.events.try_recv() {
        assert!(!matches!(event, SwarmEvent::Misbehaved { .. }), "{event:?}");
    }
    other.swarm.admit(swarm_id());
    other.serve(|| Found::Nothing);
    assert_eq!(wanted(&swarm, b"part").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_is_larger_than_the_image_says_is_not_received() {
    let (swarm, _events, mut others) = mesh(1).await;
    let mut other = others.pop().unwrap();
    other.swarm.admit(swarm_id());
    let answer = tokio::spawn(async move {
        let (mut incoming, mut outgoing) = halves(other.stream().await);
        let _: Option<BlobRequest> = incoming.receive(TIMEOUT).await.unwrap();
        outgoing.send(&Answer::Here(5)).await.unwrap();
        incoming.receive::<BlobRequest>(TIMEOUT).await
    });
    assert_eq!(wanted(&swarm, b"part").await, None);
    assert!(!matches!(answer.await.unwrap(), Ok(Some(_))), "it was asked for its bytes");
}

/// What a board does with these messages of another one.
async fn response_to(
    talk: impl AsyncFnOnce(&mut Incoming, &mut Outgoing),
    slots: usize,
) -> Result<(), WireError> {
    let (swarm, _events, mut others) = mesh(1).await;
    let mut other = others.pop().unwrap();
    other.swarm.admit(swarm_id());
    let id = other.id;
    let (opened, stream) = tokio::join!(swarm.open_parts(id), other.stream());
    let blob = Blob::new(b"part");
    let served = tokio::spawn(async move {
        serve(&Semaphore::new(slots), stream, move |_| Found::All(blob.open())).await
    });
    let (mut incoming, mut outgoing) = halves(opened.unwrap());
    talk(&mut incoming, &mut outgoing).await;
    drop((incoming, outgoing));
    timeout(TIMEOUT, served).await.expect("it ends").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_break_a_rule_end_the_stream() {
    let has = || BlobRequest::Has(Text::capped(&digest(b"part")));
    let garbled = |result| assert!(matches!(result, Err(WireError::Garbled(_))), "{result:?}");
    garbled(response_to(async |_, to| to.send(&BlobRequest::Send).await.unwrap(), 1).await);
    let long = Text::<100>::capped(&"7".repeat(100));
    garbled(response_to(async move |_, to| to.send(&(0_u32, long)).await.unwrap(), 1).await);
    let too_much = async move |from: &mut Incoming, to: &mut Outgoing| {
        to.send(&has()).await.unwrap();
        assert_eq!(from.receive(TIMEOUT).await.unwrap(), Some(Answer::Here(4)));
        to.send(&BlobRequest::Send).await.unwrap();
        to.send(&Request::Consumed(5)).await.unwrap();
        // Waits for the end.
        while from.read_some(&mut [0; 8]).await.is_ok() {}
    };
    garbled(response_to(too_much, 1).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_sends_enough_blobs_already_says_later() {
    let later = async |from: &mut Incoming, to: &mut Outgoing| {
        to.send(&BlobRequest::Has(Text::capped(&digest(b"part")))).await.unwrap();
        assert_eq!(from.receive(TIMEOUT).await.unwrap(), Some(Answer::Later(u64::MAX)));
    };
    response_to(later, 0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_board_that_only_promises_delays_one_blob_and_no_further_ones() {
    let (swarm, _events, mut others) = mesh(1).await;
    let other = others.pop().unwrap();
    other.swarm.admit(swarm_id());
    let requests = Arc::new(AtomicU32::new(0));
    let counted = requests.clone();
    other.serve(move || {
        counted.fetch_add(1, Ordering::SeqCst);
        Found::Some(5 << 20)
    });
    let search = spawn_blocking(move || {
        let (fetcher, to) = (BlobFetcher::default(), Blob::new(b""));
        [b"one", b"two"].map(|blob| {
            let wanted = Wanted { digest: &digest(blob), size: 5 << 20, only: None };
            assert!(!fetcher.copy(&swarm, wanted, &mut to.open()).unwrap());
            requests.swap(0, Ordering::SeqCst)
        })
    });
    let [first, second] = timeout(TIMEOUT, search).await.expect("in time").unwrap();
    assert!(first > 1 && second == 1, "{first} questions, then {second}");
}

/// Lets a board get a blob after this many requests. Returns the counter of the requests.
fn has_after(board: Board, requests: u32) -> Arc<AtomicU32> {
    board.swarm.admit(swarm_id());
    let (blob, asked) = (Arc::new(Blob::new(b"part")), Arc::new(AtomicU32::new(0)));
    let counted = asked.clone();
    board.serve(move || match counted.fetch_add(1, Ordering::SeqCst) < requests {
        true => Found::Some(1),
        false => Found::All(blob.open()),
    });
    asked
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metered_board_is_not_asked_while_another_board_is_getting_the_blob() {
    let (swarm, _events, mut others) = mesh(2).await;
    let contacts = [(others[0].id, Contact { is_metered: true, ..Contact::default() })].into();
    swarm.set_plan(&Plan { contacts, ..Plan::default() });
    let (metered, free) = (has_after(others.remove(0), 0), has_after(others.remove(0), 3));
    assert_eq!(wanted(&swarm, b"part").await.unwrap(), b"part");
    assert_eq!([metered, free].map(|asked| asked.load(Ordering::SeqCst)), [0, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_packer_hears_the_digest_of_imported_files() {
    let (swarm, _events, mut others) = mesh(2).await;
    let id = others[0].id;
    let (packer, other) = (has_after(others.remove(0), 2), has_after(others.remove(0), 0));
    assert_eq!(wanted_of(Some(id), &swarm, b"part").await.unwrap(), b"part");
    assert_eq!([packer, other].map(|asked| asked.load(Ordering::SeqCst)), [3, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_shows_progress_while_it_waits_for_a_blob_and_while_it_receives() {
    let (swarm, _events, mut others) = mesh(1).await;
    let mut source = others.pop().unwrap();
    source.swarm.admit(swarm_id());
    let (fetcher, digest) = (Arc::new(BlobFetcher::default()), digest(b"part"));
    let (own, name) = (fetcher.clone(), digest.clone());
    let copy = spawn_blocking(move || {
        let wanted = Wanted { digest: &name, size: BYTES as u64, only: None };
        own.copy(&swarm, wanted, &mut Blob::new(b"").open()).unwrap()
    });
    let promise = |leads| match fetcher.promise(&digest, 0, leads) {
        Found::Some(bytes) => Some(bytes),
        _ => None,
    };
    let mut request = async || {
        let (mut incoming, outgoing) = halves(source.stream().await);
        let _: Option<BlobRequest> = incoming.receive(TIMEOUT).await.unwrap();
        (incoming, outgoing)
    };

    let mut first = request().await;
    first.1.send(&Answer::Later(700)).await.unwrap();
    let (mut incoming, mut outgoing) = request().await;
    assert_eq!([true, false].map(promise), [Some(700), None], "only one of two boards waits");

    outgoing.send(&Answer::Here(BYTES as u64)).await.unwrap();
    assert_eq!(incoming.receive(TIMEOUT).await.unwrap(), Some(BlobRequest::Send));
    outgoing.raw(&[7; READ_BYTES]).await.unwrap();
    let grown = async {
        while promise(false) != Some(700 + READ_BYTES as u64) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, grown).await.expect("each board may wait for one that receives");
    drop((incoming, outgoing));
    assert!(!copy.await.unwrap());
}
