//! Leader election: a lease on a name, from the service of the maps.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_messaging::maps::{LEASE_MAX, Lease, POLL_TIME, Request, Response};
use hedgerow_sys::clock::now_ns;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::admission::unless_refused;
use super::limit::checked_name;
use super::map::{Session, TIMEOUT, unexpected};
use super::{Limit, Mesh, MeshError, Messaging, NodeId, random_id};

/// The timers of tokio do not count the time in suspend, so the lease is read this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// At a shutdown, a fenced leader has this long for its last step, unless the application drops it earlier.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(200);

/// The right to act as the only leader of a name; see [`Mesh::lead`]. Dropping it lets the next candidate lead.
#[derive(Debug)]
pub struct Leader {
    epoch: u64,
    /// The id with which `Messaging::release` ends this leadership.
    #[cfg_attr(
        not(feature = "control"),
        expect(dead_code, reason = "only leaders over HTTP resign by id")
    )]
    pub(super) candidate: u64,
    lease: watch::Receiver<Lease>,
    task: JoinHandle<()>,
}

/// Who leads a name; see [`Mesh::leader`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Leadership {
    /// The board of the leader. None if the maps ran on release 0.4.0 at its election.
    pub board: Option<NodeId>,
    /// The same as its [`Leader::epoch`].
    pub epoch: u64,
}

/// What happens to the lease when its [`Leader`] is dropped, or the board stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    Release,
    /// The leader is another process, which may not notice the end before its promised time is over.
    Expire,
}

struct Candidate {
    session: Arc<Session>,
    name: String,
    id: u64,
    ending: Ending,
    lease: watch::Sender<Lease>,
}

impl Mesh {
    /// Waits until this call is the only leader of a name in the mesh. There is no time limit. Each board that could do the
    /// work calls it. It needs what a [map](Mesh::map) needs, so also three boards, or two and a witness, to
    /// outlive the loss of one.
    ///
    /// If the leader dies or is cut off, another one follows after its lease: 12 s, 5 s with
    /// [`LeasePreset::Lan`](super::LeasePreset::Lan), or 1.8 s with [`auto_leases`](super::Builder::auto_leases). If that board
    /// also ran the maps, their takeover comes first. [`Mesh::shutdown`] fences the leaders of its board, and lets the next ones
    /// begin 0.2 s later.
    ///
    /// Nothing stops the code of a former leader. So pass
    /// [`Leader::epoch`] to what you control, or use a hosted service.
    ///
    /// ```no_run
    /// # async fn control_pump(epoch: u64) {}
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// loop {
    ///     let leader = mesh.lead("pump").await?;
    ///     tokio::select! {
    ///         () = leader.fenced() => {}
    ///         () = control_pump(leader.epoch()) => return Ok(()),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::InvalidName`], [`Limit::Leaderships`], [`MeshError::NotAdmitted`] or [`MeshError::Gone`].
    pub async fn lead(&self, name: &str) -> Result<Leader, MeshError> {
        self.messaging.lead(name, Ending::Release).await
    }

    /// The leader of a name at one moment during the call, if it has one. A leader that has died counts until its lease ends.
    ///
    /// # Errors
    /// [`MeshError::InvalidName`], [`MeshError::NotDelivered`] after 20 s, or
    /// [`RefusalCode::UpdateFirst`](super::RefusalCode::UpdateFirst).
    pub async fn leader(&self, name: &str) -> Result<Option<Leadership>, MeshError> {
        self.messaging.leader(name).await
    }
}

impl Messaging {
    pub(super) async fn lead(&self, name: &str, ending: Ending) -> Result<Leader, MeshError> {
        let name = checked_name(name)?.to_owned();
        // The service counts whole milliseconds.
        let lease = Duration::from_millis(self.leader_lease.min(LEASE_MAX).as_millis() as u64);
        let (sender, lease) = watch::channel(Lease::new(lease));
        let id = random_id();
        let candidate = Candidate { session: self.maps.clone(), name, id, ending, lease: sender };

        let (elected, election) = oneshot::channel();
        let task = self.client.spawn(candidate.run(elected, self.is_stopping.subscribe()));
        let outcome = async {
            let Ok(outcome) = election.await else {
                // The board is about to stop. A program that ended on this error could not restart for its update.
                self.client.stopped().await;
                return Err(MeshError::Gone);
            };
            outcome
        };
        let epoch = unless_refused(&self.client, outcome).await?;
        Ok(Leader { epoch, candidate: id, lease, task })
    }

    /// Lets the next candidate lead, if this one does.
    #[cfg(feature = "control")]
    pub(super) async fn release(&self, name: &str, candidate: u64) -> Result<(), MeshError> {
        let request = Request::Release { name: checked_name(name)?.to_owned(), candidate };
        self.maps.ask(&request, TIMEOUT).await.map(drop)
    }

    pub(super) async fn leader(&self, name: &str) -> Result<Option<Leadership>, MeshError> {
        let request = Request::Leader { name: checked_name(name)?.to_owned() };
        match self.maps.ask(&request, TIMEOUT).await.map_err(MeshError::without_effect)? {
            Response::Leader(found) => Ok(found.map(|(epoch, board)| Leadership { board, epoch })),
            other => Err(unexpected(&other)),
        }
    }
}

impl Leader {
    /// The fencing token. Each later leader has a higher one, so a device or a database can refuse a former leader.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// For how long it is certain that no other leader exists. Once it is zero, it stays zero.
    ///
    /// [`Mesh::shutdown`] ends that time early. So finish the leader's step before you call it.
    pub fn time_left(&self) -> Duration {
        // The task ends with the leadership, and with the board.
        let has_ended = self.lease.has_changed().is_err();
        if has_ended { Duration::ZERO } else { self.lease.borrow().time_left(now()) }
    }

    /// Resolves when this leader must stop.
    pub async fn fenced(&self) {
        let mut lease = self.lease.clone();
        while let Some(left) = Some(self.time_left()).filter(|left| !left.is_zero()) {
            let _ = timeout(left.min(CHECK_INTERVAL), lease.changed()).await;
        }
    }

    /// As dropping it, but waits up to 2 s until the mesh knows.
    pub async fn resign(self) {
        drop(self.lease);
        let _ = self.task.await;
    }
}

impl Candidate {
    /// Acquires the lease and renews it. Ends it when the application drops the [`Leader`], or stops waiting,
    /// and when the board stops.
    async fn run(
        self,
        elected: oneshot::Sender<Result<u64, MeshError>>,
        mut is_stopping: watch::Receiver<bool>,
    ) {
        let lead = async {
            let acquired = self.acquire().await;
            let epoch = acquired.as_ref().ok().copied();
            let is_awaited = elected.send(acquired).is_ok();
            if is_awaited && let Some(epoch) = epoch {
                self.renew(epoch).await;
            }
        };
        tokio::select! {
            biased;
            true = async { is_stopping.wait_for(|is_stopping| *is_stopping).await.is_ok() } => {}
            // A fenced leader may still act for a moment, so its lease is left to expire.
            () = lead => return,
            () = self.lease.closed() => {}
        }
        let has_promised_time = !self.lease.borrow().time_left(now()).is_zero();
        self.lease.send_modify(Lease::end);
        let _ = timeout(SHUTDOWN_GRACE, self.lease.closed()).await;
        if has_promised_time && self.ending == Ending::Expire {
            return;
        }

        let release = Request::Release { name: self.name, candidate: self.id };
        let _ = self.session.ask(&release, RELEASE_TIMEOUT).await;
    }

    /// Waits until this candidate leads. Returns its epoch.
    async fn acquire(&self) -> Result<u64, MeshError> {
        let length = self.lease.borrow().length();
        let lease_ms = length.as_millis() as u32;
        let request = Request::Acquire { name: self.name.clone(), candidate: self.id, lease_ms };
        let mut has_warned = false;

        loop {
            let sent = now();
            match self.session.ask(&request, POLL_TIME + length).await {
                Ok(Response::Done(epoch)) => {
                    if self.lease.send_if_modified(|lease| lease.on_granted(sent, now())) {
                        return Ok(epoch);
                    }
                }
                Ok(other) => Limit::Leaderships.check(other != Response::Full)?,
                Err(error @ (MeshError::Gone | MeshError::Json(_))) => return Err(error),
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!("the election of `{}` waits: {error}", self.name);
                }
                Err(_) => {}
            }
        }
    }

    /// Returns when the leadership is over.
    async fn renew(&self, epoch: u64) {
        let request = Request::Renew { name: self.name.clone(), epoch };
        loop {
            let (sent, lease) = (now(), *self.lease.borrow());
            let pause = sleep(lease.renewal_interval());
            let response = self.session.ask(&request, lease.time_left(sent)).await;

            // The lock of the channel makes sure that no reader has seen the end of the lease.
            let is_renewed = matches!(response, Ok(Response::Done(_)))
                && self.lease.send_if_modified(|lease| lease.on_renewed(sent, now()));
            if !is_renewed {
                return;
            }
            pause.await;
        }
    }
}

fn now() -> Time {
    Time(now_ns())
}
