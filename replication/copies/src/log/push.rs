//! Sends the log of one instance to one target, and forwards the target's receipts (acknowledgements).

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, mem};

use hedgerow_core::base::id::NodeId;
use hedgerow_network::pace::Pace;
use hedgerow_network::swarm::Swarm;
use hedgerow_replication::delta::Governor;
use hedgerow_replication::log::Position;
use hedgerow_sys::clock;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::feed::{Ends, Feed};
use super::messages::{Hello, Receipt, Records};
use super::reader::Reader;
use crate::compression::InFlight;
use crate::locked;
use crate::messages::link::{self, ACCEPT_TIMEOUT, PAUSE_MAX, PAUSE_MIN};
use crate::messages::{Incoming, Outgoing, SILENCE_TIMEOUT, WireError, framed, halves};
use crate::serve::paced;

/// The first delay of the exponential backoff for opening a stream. The target may not know its role yet.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
/// The longest delay of that backoff.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// A service gets a direct link after so many reports with new fsyncs.
const FSYNCS_BEFORE_LINK: u32 = 4;
/// A follower that has caught up gets the next records after this time. So many commits share one message and one sync.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(500);

/// Keeps a stream open to one target, until this is dropped.
#[derive(Debug)]
pub(super) struct Push {
    /// Replaces the stream at once.
    pub(super) replace: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Push {
    pub(super) fn start(
        feed: Arc<Feed>,
        to: NodeId,
        swarms: watch::Receiver<Option<Swarm>>,
    ) -> Self {
        let replace = Arc::new(Notify::new());
        let replaced = replace.clone();

        let mut task = JoinSet::new();
        task.spawn_boxed(async move {
            loop {
                tokio::select! {
                    () = replaced.notified() => {}
                    () = push(&feed, to, &swarms) => {}
                }
            }
        });
        Self { replace, _task: task }
    }
}

/// Opens one stream after the other, and never returns.
async fn push(feed: &Feed, to: NodeId, swarms: &watch::Receiver<Option<Swarm>>) {
    let mut backoff = RETRY_DELAY_MIN;
    loop {
        let began = Instant::now();
        let swarm = swarms.borrow().clone();
        if let Some(swarm) = swarm {
            let Err(error) = Stream { feed, to }.run(&swarm).await;
            tracing::debug!(instance = %feed.instance, to = %to.short(), %error, "a stream of the log ended");
        }

        // A stream that has lasted for a while starts the backoff again.
        backoff = if began.elapsed() > RETRY_DELAY_MAX {
            RETRY_DELAY_MIN
        } else {
            (backoff * 2).min(RETRY_DELAY_MAX)
        };
        sleep(backoff).await;
    }
}

/// One stream. Its receipts are valid until it is dropped.
struct Stream<'a> {
    feed: &'a Feed,
    to: NodeId,
}

/// What the two directions of a stream share.
struct Flow<'p> {
    pace: Mutex<&'p mut Pace>,
    credit: Notify,
    /// The newest receipt, without its credit.
    receipt: watch::Sender<Receipt>,
    in_flight: Mutex<InFlight>,
    governor: Arc<Mutex<Governor>>,
    /// The address at which the target is to be asked for a direct link.
    link_request: watch::Sender<Option<IpAddr>>,
}

impl Stream<'_> {
    /// Opens the stream, and then sends records and reads receipts until either direction fails.
    async fn run(&self, swarm: &Swarm) -> Result<Infallible, WireError> {
        let stream = swarm.open_log(self.to).await.map_err(io::Error::other)?;
        let (mut incoming, mut outgoing) = halves(stream);
        let Feed { instance, epoch, .. } = self.feed;
        outgoing.send(&Hello { instance: instance.clone(), epoch: *epoch }).await?;

        let mut pace = Pace::new();
        let flow = Flow {
            pace: Mutex::new(&mut pace),
            credit: Notify::new(),
            receipt: watch::Sender::default(),
            in_flight: Mutex::default(),
            governor: Arc::default(),
            link_request: watch::Sender::default(),
        };
        tokio::select! {
            ended = self.read_receipts(&mut incoming, &flow) => ended,
            ended = self.send_records(&mut outgoing, &flow) => ended,
            never = self.keep_link(swarm, &flow) => match never {},
        }
    }

    /// Gives the file server a direct link to the target, whenever it may have one and syncs.
    async fn keep_link(&self, swarm: &Swarm, flow: &Flow<'_>) -> Infallible {
        let (mut ends, mut pause) = (self.feed.ends.subscribe(), PAUSE_MIN);
        loop {
            for _ in 0..FSYNCS_BEFORE_LINK {
                let covered = ends.borrow_and_update().covered;
                // The sender outlives this function.
                let _ = ends.wait_for(|ends| ends.covered != covered).await;
            }
            // A target of release 0.4.0 does not say what it has written, and knows no such link.
            let is_wanted =
                flow.receipt.borrow().written.is_some() && self.feed.lacks_link(self.to);
            let Some(ip) = swarm.ip_of(self.to).filter(|_| is_wanted) else { continue };

            let made = self.make_link(ip, flow).await.inspect_err(|error| {
                tracing::debug!(instance = %self.feed.instance, %ip, %error, "its log gets no direct link");
            });
            pause = if made.is_ok() { PAUSE_MIN } else { PAUSE_MAX.min(pause * 2) };
            sleep(pause).await;
        }
    }

    async fn make_link(&self, ip: IpAddr, flow: &Flow<'_>) -> io::Result<()> {
        let mut receipts = flow.receipt.subscribe();
        let earlier = receipts.borrow().offer;
        flow.link_request.send_replace(Some(ip));

        let offered = receipts.wait_for(|it| it.offer.is_some() && it.offer != earlier);
        let offer = timeout(ACCEPT_TIMEOUT, offered).await?.ok().and_then(|it| it.offer);
        let offer = offer.ok_or(io::ErrorKind::BrokenPipe)?;
        let socket = link::connect((ip, offer.port).into()).await?;
        self.feed.hand_over(self.to, socket.into_std()?, offer.key)
    }

    /// Gives each receipt to the ledger, and its credit to the sending direction.
    async fn read_receipts(
        &self,
        incoming: &mut Incoming,
        flow: &Flow<'_>,
    ) -> Result<Infallible, WireError> {
        let mut time_limit = SILENCE_TIMEOUT;
        loop {
            let receipt = incoming.receive(time_limit).await?;
            let receipt: Receipt =
                receipt.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
            // An idle service sends nothing, and gets nothing.
            time_limit = Duration::MAX;

            self.feed.on_receipt(self.to, receipt);
            let (consumed, positions) = (receipt.consumed, Receipt { consumed: 0, ..receipt });
            flow.receipt.send_if_modified(|newest| mem::replace(newest, positions) != positions);

            let mut pace = locked(&flow.pace);
            let credited = pace.on_consumed(consumed, clock::now_ns());
            credited
                .map_err(|_| WireError::Garbled("credit for what was never sent".to_owned()))?;
            flow.credit.notify_one();

            let on_delivered = |bytes, busy| locked(&flow.governor).on_delivered(bytes, busy);
            locked(&flow.in_flight).on_consumed(consumed, on_delivered);
        }
    }

    /// Sends the log as it grows. The first receipt that names a position says where to begin.
    async fn send_records(
        &self,
        outgoing: &mut Outgoing,
        flow: &Flow<'_>,
    ) -> Result<Infallible, WireError> {
        let (mut ends, mut receipts) = (self.feed.ends.subscribe(), flow.receipt.subscribe());
        let (mut sent, mut stuck_at) = (None::<Position>, None);
        // The target syncs the log up to here without a further request.
        let mut syncing = None::<Position>;
        let Feed { folder, bases, .. } = self.feed;
        let mut reader = Reader::new(folder.segments(), bases.clone(), flow.governor.clone());
        let mut link_request = flow.link_request.subscribe();

        loop {
            let wanted_at = Some(link_request.borrow_and_update())
                .filter(|it| it.has_changed())
                .and_then(|it| *it);
            if let Some(ip) = wanted_at {
                flow.send(outgoing, &framed(&Records::link_request(ip))?).await?;
            }

            let Ends { sendable, covered } = *ends.borrow_and_update();
            let Receipt { written, base, .. } = *receipts.borrow_and_update();
            let synced = self.feed.synced_by(self.to);
            // A target that has got a newer state needs nothing from before that state.
            (sent, syncing) = (sent.max(synced), syncing.max(synced));
            let may_delay_sync = written.is_some() && syncing >= covered;

            let unsent = sent.zip(sendable).filter(|(from, to)| from < to);
            let message = match unsent {
                Some((from, to)) => reader.message(from, to, base).await?,
                None => None,
            };
            if message.is_none() && self.feed.synced_by(self.to) > synced {
                // The direct link has delivered these records meanwhile, so they may be freed.
                continue;
            }
            let now_stuck_at = unsent.filter(|_| message.is_none()).map(|(from, _)| from);
            if mem::replace(&mut stuck_at, now_stuck_at) != now_stuck_at {
                self.feed.set_stuck(self.to, stuck_at);
            }

            let bytes = match message {
                Some(message) => {
                    sent = Some(message.next);
                    message.encode(may_delay_sync)?
                }
                // An fsync has come after its records were sent.
                None if !may_delay_sync && syncing < sent => framed(&Records::sync_request())?,
                None => {
                    let awaits_receipt = written.max(synced) < sent || synced < syncing;
                    // The senders outlive this function.
                    tokio::select! {
                        _ = ends.changed() => continue,
                        _ = receipts.changed() => continue,
                        _ = link_request.changed() => {
                            link_request.mark_changed();
                            continue;
                        }
                        () = sleep(SILENCE_TIMEOUT), if awaits_receipt => return Err(WireError::Silent),
                    }
                }
            };

            syncing = if may_delay_sync { syncing } else { sent };
            flow.send(outgoing, &bytes).await?;
            if sent >= sendable && self.feed.is_follower(self.to) {
                sleep(FOLLOWER_PAUSE).await;
            }
        }
    }
}

impl Flow<'_> {
    /// Sends a message as fast as the target gives credit.
    async fn send(&self, outgoing: &mut Outgoing, bytes: &[u8]) -> Result<(), WireError> {
        let start = locked(&self.pace).sent();
        locked(&self.in_flight).on_sending(start..start + bytes.len() as u64);

        let sending = paced(outgoing, &self.pace, &self.credit, bytes);
        timeout(SILENCE_TIMEOUT * 4, sending).await.map_err(|_| WireError::Silent)?
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.feed.on_receipt(self.to, Receipt::default());
    }
}
