//! Attacks on a node by strangers: computers that can reach its port but are not members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use hedgerow::net::Observed;
use hedgerow::proto::id::Keypair;
use hedgerow::proto::io::{Event, NodeView};
use hedgerow::proto::record::Admission;
use hedgerow::proto::signed::Signed;
use hedgerow::proto::ticket::Ticket;
use hedgerow::proto::wire::Message;
use hedgerow::proto::wire::gossip::Probe;
use hedgerow::proto::wire::hello::{Hello, Refusal, Welcome};
use hedgerow_testkit::Rng;
use tokio::time::timeout;

use crate::host::{Host, Mesh, until, until_all_up};
use crate::raw::{CONTROL, HELLO, Line, encoded, flip_a_bit, framed, hello, random_key};

/// Fewer connections than a node accepts, so that each stranger is refused because of its messages and not because of
/// the limit.
const AT_ONCE: usize = 24;
/// The node closes a connection that is not admitted after ten seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The actions of one stranger: it opens these substreams in turn and writes these bytes.
struct Attack {
    what: &'static str,
    key: Keypair,
    writes: Vec<(&'static str, Vec<u8>)>,
}

/// The result of an attack.
#[derive(Default, Debug)]
struct Outcome {
    hello: Option<Hello>,
    refused: Option<Refusal>,
    admitted: bool,
    closed: bool,
}

/// Runs the attack until the node closes the connection.
async fn attack(attack: &Attack, address: &str) -> Outcome {
    let mut outcome = Outcome::default();
    let Ok(mut connection) = Line::dial(&attack.key, address).await else {
        outcome.closed = true;
        return outcome;
    };
    let mut streams = Vec::new();
    for (protocol, bytes) in &attack.writes {
        match connection.write(protocol, bytes).await {
            Ok(stream) => streams.push(stream),
            // The node may close the connection before everything was sent.
            Err(_) => break,
        }
    }
    let receive_all = async {
        while let Some(message) = connection.receive().await {
            match message {
                Message::Hello(hello) => outcome.hello = Some(hello),
                Message::Refused(refused) => outcome.refused = Some(refused.reason),
                _ => outcome.admitted = true,
            }
        }
    };
    outcome.closed = timeout(TIMEOUT, receive_all).await.is_ok();
    outcome
}

/// Counts the events of a member by kind.
#[derive(Clone, Default)]
struct EventCounts(Arc<Mutex<BTreeMap<String, usize>>>);

impl EventCounts {
    fn of(host: &Host) -> Self {
        let counter = Self::default();
        let (counts, mut events) = (counter.0.clone(), host.client().events());
        tokio::spawn(async move {
            while let Some(observed) = events.next().await {
                let what = match observed {
                    Observed::Lagged(_) => "lagged",
                    Observed::Event(stamped) => match stamped.event {
                        Event::Refused { .. } => "refused",
                        Event::Misbehaved { .. } => "misbehaved",
                        Event::Admitted { .. } => "admitted",
                        Event::Suspected { .. } => "suspected",
                        Event::MemberDown { .. } => "down",
                        Event::Isolated { .. } => "isolated",
                        Event::SteppedDown { .. } => "stepped down",
                        Event::Halted { .. } => "halted",
                        _ => "else",
                    },
                };
                *counts.lock().unwrap().entry(what.to_owned()).or_default() += 1;
            }
        });
        counter
    }

    fn count(&self, what: &str) -> usize {
        self.0.lock().unwrap().get(what).copied().unwrap_or_default()
    }

    fn assert_undisturbed(&self) {
        for trouble in ["lagged", "suspected", "down", "isolated", "stepped down", "halted"] {
            assert_eq!(self.count(trouble), 0, "{trouble}: {:?}", self.0.lock().unwrap());
        }
    }
}

/// Two members, and the data that strangers need to attack the first one.
struct Fixture {
    mesh: Mesh,
    target: Host,
    other: Host,
    address: String,
    quic: String,
    good: Ticket,
    foreign: Ticket,
    rng: Rng,
}

impl Fixture {
    async fn new() -> Self {
        let mesh = Mesh::new();
        let mut target = Host::new("target");
        let mut settings = target.settings(Some(mesh.ticket(0, &[]).await));
        settings.listen =
            vec!["/ip4/127.0.0.1/udp/0/quic-v1".to_owned(), "/ip4/127.0.0.1/tcp/0".to_owned()];
        target.node = Some(hedgerow::net::Node::start(settings).await.unwrap());
        let listens = |it: &NodeView| it.me && it.addresses.len() == 2;
        until("it has started", || async { target.status().await.nodes.iter().any(listens) }).await;
        let other = mesh.join("other", &target).await;
        until_all_up(&[&target, &other]).await;
        let addresses = target.me().await.addresses;
        let find = |part: &str| addresses.iter().find(|a| a.contains(part)).unwrap().clone();
        let good = mesh.ticket(0, &[]).await;
        let foreign = Mesh::new().ticket(0, &[]).await;
        let (address, quic) = (find("/tcp/"), find("quic"));
        Self { mesh, target, other, address, quic, good, foreign, rng: Rng::new(7) }
    }

    /// Attacks of one kind. `make` gets random numbers, the stranger's key and its valid `hello`.
    fn attacks_of_kind(
        &mut self,
        what: &'static str,
        count: usize,
        mut make: impl FnMut(&mut Rng, &Keypair, Vec<u8>) -> Vec<(&'static str, Vec<u8>)>,
    ) -> Vec<Attack> {
        let one = |_| {
            let key = random_key(&mut self.rng);
            let valid = encoded(hello(&self.good, &key, &key));
            let writes = make(&mut self.rng, &key, valid);
            Attack { what, key, writes }
        };
        (0..count).map(one).collect()
    }

    fn attacks(&mut self) -> Vec<Attack> {
        let probe = || framed(&encoded(Probe { seq: 1, view: 2 }));
        let victim = random_key(&mut self.rng);
        let (good, foreign) = (self.good.clone(), self.foreign.clone());
        let stolen = encoded(hello(&good, &victim, &victim));
        // The slow attacks come first and run in parallel with the others, because the node closes them only after ten
        // seconds. That includes messages of a kind that this version does not know, as most random frames are.
        let mut all = self.attacks_of_kind("says nothing", 4, |_, _, _| vec![]);
        all.extend(self.attacks_of_kind("announces and goes silent", 4, |_, _, valid| {
            vec![(HELLO, framed(&valid)[..60].to_vec())]
        }));
        all.extend(self.attacks_of_kind("control before hello", 8, |_, _, _| {
            vec![(CONTROL, probe().repeat(9))]
        }));
        all.extend(self.attacks_of_kind("random frame", 6, |rng, _, _| {
            let length = rng.below(700) as usize;
            vec![(HELLO, framed(&rng.bytes(length)))]
        }));
        all.extend(self.attacks_of_kind("random hello", 74, |rng, _, valid| {
            let noise = rng.bytes(valid.len() - 2);
            vec![(HELLO, framed(&[&valid[..2], &noise].concat()))]
        }));
        // A `hello` without its last two bytes reads as one of an older version, without an admission. It
        // gets no answer.
        all.extend(self.attacks_of_kind("truncated", 44, |rng, _, valid| {
            vec![(HELLO, framed(&valid[..2 + rng.below(valid.len() as u64 - 4) as usize]))]
        }));
        all.extend(self.attacks_of_kind("one bit flipped", 80, |rng, _, valid| {
            vec![(HELLO, framed(&flip_a_bit(rng, &valid)))]
        }));
        all.extend(self.attacks_of_kind("oversize", 16, |rng, _, _| {
            let length =
                [8193, 262_145, 0x8000_0000, u32::MAX][rng.below(4) as usize].to_le_bytes();
            vec![(HELLO, [length.to_vec(), rng.bytes(20_000)].concat())]
        }));
        all.extend(self.attacks_of_kind("signed by another key", 16, |rng, key, _| {
            vec![(HELLO, framed(&encoded(hello(&good, key, &random_key(rng)))))]
        }));
        all.extend(self.attacks_of_kind("another's credential", 8, |rng, key, _| {
            let mut mixed = hello(&good, key, key);
            mixed.credential = good.bind_node(&random_key(rng).public());
            vec![(HELLO, framed(&encoded(mixed)))]
        }));
        all.extend(self.attacks_of_kind("replayed", 16, |_, _, _| vec![(HELLO, framed(&stolen))]));
        all.extend(self.attacks_of_kind("foreign mesh", 8, |_, key, _| {
            vec![(HELLO, framed(&encoded(hello(&foreign, key, key))))]
        }));
        all.extend(self.attacks_of_kind("foreign ticket, right mesh", 8, |_, key, _| {
            let mut forged = hello(&foreign, key, key);
            forged.mesh = hello(&good, key, key).mesh;
            vec![(HELLO, framed(&encoded(forged)))]
        }));
        // The first `hello` is refused. The second one is valid but comes too late.
        all.extend(self.attacks_of_kind("a second hello", 8, |_, key, valid| {
            let bad = framed(&encoded(hello(&foreign, key, key)));
            vec![(HELLO, [bad, framed(&valid)].concat())]
        }));
        all.extend(
            self.attacks_of_kind("a control frame as hello", 8, |_, _, _| vec![(HELLO, probe())]),
        );
        all
    }

    /// The hello with which the target answers a board that has a valid ticket.
    async fn target_hello(&mut self) -> Hello {
        let board =
            self.attacks_of_kind("asks", 1, |_, _, valid| vec![(HELLO, framed(&valid))]).remove(0);
        let mut connection = Line::dial(&board.key, &self.address).await.unwrap();
        let _stream = connection.write(HELLO, &board.writes[0].1).await.unwrap();
        loop {
            if let Message::Hello(hello) = connection.receive().await.unwrap() {
                return hello;
            }
        }
    }

    async fn assert_board_can_join(&self) {
        let guest = self.mesh.join("guest", &self.target).await;
        until_all_up(&[&self.target, &self.other, &guest]).await;
        assert_eq!(self.target.status().await.nodes.len(), 3, "no other board was let in");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_hundred_strangers_are_refused_without_an_effect_on_the_mesh() {
    let began = Instant::now();
    let mut fixture = Fixture::new().await;
    let attacks = fixture.attacks();
    assert!(attacks.len() >= 300, "{}", attacks.len());
    let counters = [EventCounts::of(&fixture.target), EventCounts::of(&fixture.other)];
    let (tcp, quic) = (&fixture.address, &fixture.quic);
    let outcomes: Vec<(&Attack, Outcome)> = stream::iter(attacks.iter().enumerate())
        .map(|(at, one)| async move {
            let address = if at.is_multiple_of(4) { quic } else { tcp };
            (one, attack(one, address).await)
        })
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    let mut without_reason: BTreeMap<&str, usize> = BTreeMap::new();
    for (attack, outcome) in &outcomes {
        let Outcome { refused, closed, admitted, .. } = outcome;
        assert!(*closed && !*admitted, "{}: {:?}", attack.what, (refused, closed, admitted));
        *without_reason.entry(attack.what).or_default() += usize::from(refused.is_none());
    }
    println!(
        "{} strangers in {:?}; not told why: {without_reason:?}",
        outcomes.len(),
        began.elapsed()
    );
    assert_eq!(counters[0].count("admitted"), 0);
    counters.iter().for_each(EventCounts::assert_undisturbed);
    fixture.assert_board_can_join().await;
    counters.iter().for_each(EventCounts::assert_undisturbed);
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_that_use_every_connection_do_not_keep_a_board_out() {
    let mut fixture = Fixture::new().await;
    let counter = EventCounts::of(&fixture.target);
    let silent = fixture.attacks_of_kind("says nothing", 80, |_, _, _| vec![]);
    let mut held = Vec::new();
    for one in &silent {
        held.push(Line::dial(&one.key, &fixture.address).await.unwrap());
    }
    fixture.assert_board_can_join().await;
    counter.assert_undisturbed();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_that_only_connects_learns_nothing() {
    let mut fixture = Fixture::new().await;
    let silent = fixture.attacks_of_kind("says nothing", 1, |_, _, _| vec![]).remove(0);
    let outcome = attack(&silent, &fixture.address).await;
    assert!(outcome.closed && outcome.hello.is_none(), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admission_signed_by_a_stranger_is_ignored() {
    let mut fixture = Fixture::new().await;
    // No member has admitted the founder, so the founder has no admission yet, and could store a forged one.
    let reply = fixture.target_hello().await;
    assert!(reply.admission.is_none());
    let forger = random_key(&mut fixture.rng);
    let admission = Admission {
        node: fixture.target.id(),
        ticket: reply.credential.ticket.digest(),
        by: forger.public(),
        at: 1_700_000_000,
    };
    let welcome = Welcome { admission: Signed::seal(&admission, &forger).unwrap() };
    let writes = vec![(HELLO, framed(&encoded(welcome)))];
    attack(&Attack { what: "vouches", key: forger, writes }, &fixture.address).await;
    let reply = fixture.target_hello().await;
    assert!(reply.admission.is_none(), "the founder must not keep an admission by a stranger");
}
