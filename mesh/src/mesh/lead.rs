//! Leader election: a lease on a name, from the service of the maps.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_sys::clock::now_ns;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::admission::unless_refused;
use super::limit::checked_name;
use super::map::Session;
use super::{Limit, Mesh, MeshError, Messaging, random_id};
use crate::agent::maps::{POLL_TIME, Request, Response};

/// A lease is renewed after this part of it. A leader also stops that much early, for the drift of clocks and its last steps.
const LEASE_PARTS: u32 = 10;
/// The timers of tokio do not count the time in suspend, so the lease is read this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The right to act as the only leader of a name; see [`Mesh::lead`]. Dropping it lets the next candidate lead.
#[derive(Debug)]
pub struct Leader {
    epoch: u64,
    until: watch::Receiver<Time>,
    task: JoinHandle<()>,
}

struct Candidate {
    session: Arc<Session>,
    name: String,
    id: u64,
    lease: Duration,
    until: watch::Sender<Time>,
}

impl Mesh {
    /// Waits until this call is the only leader of a name in the mesh. There is no time limit. Each board that could do the
    /// work calls it. It needs what a [map](Mesh::map) needs, so also three boards to outlive the loss of one.
    ///
    /// If the leader dies or is cut off, another one follows after its lease: 12 s, or 5 s with
    /// [`LeasePreset::Lan`](super::LeasePreset::Lan). If that board also ran the maps, their takeover comes first: about 6 s more.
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
        self.messaging.lead(name, self.messaging.leader_lease).await
    }
}

impl Messaging {
    pub(super) async fn lead(&self, name: &str, lease: Duration) -> Result<Leader, MeshError> {
        let name = checked_name(name)?.to_owned();
        let session = self.maps.clone();
        let (sender, until) = watch::channel(Time(0));
        let candidate = Candidate { session, name, id: random_id(), lease, until: sender };

        let (elected, election) = oneshot::channel();
        let task = self.client.spawn(candidate.run(elected));
        let outcome = async { election.await.map_err(|_| MeshError::Gone)? };
        let epoch = unless_refused(&self.client, outcome).await?;
        Ok(Leader { epoch, until, task })
    }
}

impl Leader {
    /// The fencing token. Each later leader has a higher one, so a device or a database can refuse a former leader.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// For how long it is certain that no other leader exists. Once it is zero, it stays zero.
    pub fn time_left(&self) -> Duration {
        // The task ends with the leadership, and with the board.
        let has_ended = self.until.has_changed().is_err();
        if has_ended { Duration::ZERO } else { self.until.borrow().since(Time(now_ns())) }
    }

    /// Resolves when this leader must stop.
    pub async fn fenced(&self) {
        let mut until = self.until.clone();
        while let Some(left) = Some(self.time_left()).filter(|left| !left.is_zero()) {
            let _ = timeout(left.min(CHECK_INTERVAL), until.changed()).await;
        }
    }

    /// As dropping it, but waits up to 2 s until the mesh knows.
    pub async fn resign(self) {
        drop(self.until);
        let _ = self.task.await;
    }
}

impl Candidate {
    /// Acquires the lease and renews it. Releases it when the application drops the [`Leader`], or stops waiting.
    async fn run(self, elected: oneshot::Sender<Result<u64, MeshError>>) {
        let lead = async {
            let acquired = self.acquire().await;
            let epoch = acquired.as_ref().ok().copied();
            let is_awaited = elected.send(acquired).is_ok();
            if is_awaited && let Some(epoch) = epoch {
                self.renew(epoch).await;
            }
        };
        tokio::select! {
            // A fenced leader may still act for a moment, so its lease is left to expire.
            () = lead => return,
            () = self.until.closed() => {}
        }

        let release = Request::Release { name: self.name, candidate: self.id };
        let _ = self.session.ask(&release, RELEASE_TIMEOUT).await;
    }

    /// Waits until this candidate leads. Returns its epoch.
    async fn acquire(&self) -> Result<u64, MeshError> {
        let lease_ms = self.lease.as_millis() as u32;
        let request = Request::Acquire { name: self.name.clone(), candidate: self.id, lease_ms };
        let mut has_warned = false;

        loop {
            let sent = Time(now_ns());
            match self.session.ask(&request, POLL_TIME + self.lease).await {
                // The lease counts from `sent`. A late answer leaves too little of it, so the request is repeated.
                Ok(Response::Done(epoch)) if Time(now_ns()).since(sent) < self.lease / 3 => {
                    self.until.send_replace(self.end_of_lease(sent));
                    return Ok(epoch);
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
            let sent = Time(now_ns());
            let pause = sleep(self.lease / LEASE_PARTS);
            let left = self.until.borrow().since(sent);
            let response = self.session.ask(&request, left).await;

            let is_renewed = matches!(response, Ok(Response::Done(_)));
            if !is_renewed || !self.extend(sent) {
                return;
            }
            pause.await;
        }
    }

    /// Extends the lease for a renewal that left at `sent`. Returns false if the lease has ended meanwhile.
    fn extend(&self, sent: Time) -> bool {
        // The lock makes sure that no reader has seen the end of the lease.
        self.until.send_if_modified(|until| {
            let is_in_time = Time(now_ns()) < *until;
            if is_in_time {
                *until = self.end_of_lease(sent);
            }
            is_in_time
        })
    }

    /// The service counts the lease from a later moment than `sent`.
    fn end_of_lease(&self, sent: Time) -> Time {
        sent + (self.lease - self.lease / LEASE_PARTS)
    }
}
