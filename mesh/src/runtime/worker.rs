//! The thread between one shim and the parts of the agent that use it.
//!
//! The thread never waits for a disk, nor for an answer of the shim. It sends each request at once, and handles the
//! answers as they come. So it forwards an extension of the lease even while the service is being frozen or captured,
//! or waits for its commits. While the socket takes all bytes, the driver writes the extensions itself.

mod offer;
pub(super) mod parking;

use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc as sync};
use std::time::Duration;

use hedgerow_copies::error::FreezeError;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{CommitOutcome, Exit, Report};
use hedgerow_core::service::order::Instance;
use hedgerow_shim::client::{ClientError, Connection};
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::Extras;
use hedgerow_shim::wire::{Cause, CommitResult, Message, Notice, Reply, Request, Termination};
use rustix::event::{PollFd, PollFlags, poll};
use tokio::sync::{mpsc, oneshot};

use self::parking::Parked;
use super::Reported;
use super::health::{Checks, Target, Verdict};
use super::pauses::{self, PauseReport, Reminder};
use super::shims::Ports;
use super::workers::{FreezeResult, Order, Shared};

/// How long a service may take to end by itself after `SIGTERM`.
const STOP_GRACE: Duration = Duration::from_secs(5);
const SIGKILL: i32 = 9;
/// The low bits of a commit's id (`ticket`) are the shim's own number of the commit.
const TICKET_BITS: u32 = 32;

/// The thread's side of the queues.
pub(super) struct Thread {
    pub(super) instance: Instance,
    pub(super) epoch: Epoch,
    pub(super) run_id: u32,
    pub(super) orders: sync::Receiver<Order>,
    pub(super) shared: Arc<Shared>,
    /// Takes the report `Started` in place of the driver, see [`super::gate`].
    pub(super) gate: Cell<Option<oneshot::Sender<Report>>>,
    pub(super) wake: Arc<OwnedFd>,
    pub(super) reports: mpsc::Sender<Reported>,
    pub(super) pauses: Option<mpsc::Sender<PauseReport>>,
}

/// What this thread has asked of its shim.
#[derive(Default)]
struct ShimState {
    /// The request to freeze the service, and the caller that waits for the answer.
    freeze: Option<(u64, sync::SyncSender<FreezeResult>)>,
    /// True as long as the service is frozen; shared with the caller that froze it.
    stayed_frozen: Option<Arc<AtomicBool>>,
    /// True as long as the service is frozen; shared with the health checks.
    is_frozen: Arc<AtomicBool>,
    /// The health checks, until the service is asked to end.
    checks: Option<Checks>,
    pause: Reminder,
    /// The failure because of which the service is being killed.
    failure: Option<Exit>,
    /// The time that the service gets to end by itself.
    stop_grace: Duration,
    /// Whether the shim was asked to stop or to kill the service.
    is_ending: bool,
    /// The request to freeze the service for its next version.
    parking: Option<(u64, Parked)>,
}

/// The facts about a running service that only its runtime knows.
pub(super) struct Watched {
    /// The ports for clients.
    pub(super) ports: Ports,
    pub(super) target: Target,
    /// The time that it needs to end by itself, if that is more than [`STOP_GRACE`].
    pub(super) stop_grace: Duration,
}

impl Thread {
    /// Reports to the driver. Waits while the queue is full.
    pub(super) fn report(&self, mut report: Report) {
        if let Report::Started { epoch, .. } = report
            && let Some(gate) = self.gate.take()
        {
            let _ = gate.send(std::mem::replace(&mut report, Report::Prepares { epoch }));
        }

        // An error means that the driver is gone; the shim continues without it.
        let _ = self.reports.blocking_send((self.instance.clone(), report));
    }

    /// Reports why a floating address does not lead to the service. Empty: each one does.
    pub(super) fn report_address(&self, why: &str) {
        report_address(&self.reports, &self.instance, self.epoch, why.to_owned());
    }

    /// The end of the lease, as far as it was extended since this thread began.
    pub(super) fn until(&self) -> u64 {
        self.shared.until.load(Ordering::Relaxed)
    }

    /// To be called once the service may be running.
    pub(super) fn launch(&self) -> impl FnOnce() + Send + 'static {
        let shared = self.shared.clone();
        move || shared.launched.store(true, Ordering::Release)
    }

    /// Tells the operator something about this start, in the log and in `ps`.
    #[cfg(feature = "containers")]
    pub(super) fn remark(&self, text: String) {
        tracing::warn!("service {}: {text}", self.instance);
        *super::workers::locked(&self.shared.remark) = Some(text);
    }

    /// Whether the service was stopped before it was started. All earlier orders are cancelled then.
    pub(super) fn was_stopped(&self) -> bool {
        let mut stopped = false;
        for order in self.orders.try_iter() {
            match order {
                Order::Stop | Order::Park(_) | Order::Kill | Order::Fail(_) => stopped = true,
                Order::Freeze(answer) => {
                    let _ = answer.try_send(Err(FreezeError::BeingStarted));
                }
                Order::Thaw
                | Order::Finish
                | Order::Yield(_)
                | Order::Retire
                | Order::Commit { .. } => {}
            }
        }
        stopped
    }

    /// Forwards orders and reports, until the shim has ended.
    pub(super) fn watch(
        &self,
        mut handle: Handle,
        watched: Watched,
        tasks: &tokio::runtime::Handle,
    ) -> Exit {
        let Watched { ports, target, stop_grace } = watched;
        let health = Extras::load(handle.files()).unwrap_or_default().health;
        let is_frozen = self.shared.is_frozen.clone();
        let checks = Checks::start(tasks, &health, target, is_frozen.clone(), self.wake.clone());
        let stop_grace = stop_grace.max(STOP_GRACE);
        let mut state = ShimState { checks, is_frozen, stop_grace, ..ShimState::default() };

        let _first = self.shared.ports.set(ports.clone());
        let _first = self.shared.files.set(handle.files().clone());
        self.shared.shim.store(handle.shim_pid(), Ordering::Relaxed);
        let _first = self.shared.extender.set(handle.connection().extender());
        // The answer says what this service can reach. If there is none, the shim is gone.
        let _ = handle.connection().send(Request::Status);

        loop {
            if let Err(error) = self.send_requests(&mut handle, &mut state) {
                // If the shim is gone, the next report says so.
                tracing::debug!(instance = %self.instance, %error, "the shim cannot be asked");
            }

            match state.checks.as_ref().and_then(Checks::verdict) {
                Some(Verdict::Works) => {
                    self.report(Report::Started { epoch: self.epoch, ports: ports.clone() });
                }
                Some(Verdict::Fails(why)) => {
                    state.failure = Some(Exit::Unhealthy { why });
                    let _ = handle.connection().send(Request::Kill);
                }
                None => {}
            }

            match handle.connection().receive() {
                Ok(Some(Message::Notice(Notice::Exited(exit)))) => {
                    return self.on_exit(&mut state, &exit.how, exit.cause);
                }
                Ok(Some(Message::Notice(notice))) => self.on_notice(&mut state, &notice),
                Ok(Some(Message::Reply { id, reply })) => {
                    match state.parking.take_if(|(call, _)| *call == id) {
                        Some((_, parked)) if reply == Reply::Ok && !state.pause.is_paused() => {
                            return self.stay_parked(handle, parked, &mut state);
                        }
                        Some(_) => drop(state.stop(handle.connection())),
                        None => self.on_reply(&mut handle, &mut state, id, &reply),
                    }
                }
                Ok(None) => {
                    let timeout = state.pause.send(self, handle.connection());
                    self.wait(handle.connection(), timeout);
                }
                Err(error) => return Exit::Failed { why: format!("its shim is gone: {error}") },
            }
        }
    }

    /// Sleeps until the shim or the driver has something for this thread.
    fn wait(&self, connection: &Connection, timeout: Option<Duration>) {
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, connection.wants_write());
        let mut fds = [PollFd::new(connection, flags), PollFd::new(&self.wake, PollFlags::IN)];
        let _ = poll(&mut fds, timeout.and_then(|timeout| timeout.try_into().ok()).as_ref());

        // A read resets the counter, so that the next call sleeps again.
        let _ = rustix::io::read(&self.wake, &mut [0; 8]);
    }

    /// Sends what waits for the socket, and the newest end of the lease.
    fn send_lease(&self, connection: &mut Connection) -> Result<(), ClientError> {
        connection.flush()?;

        let until = self.until();
        if until > self.shared.sent_until.load(Ordering::Relaxed) {
            connection.extend(until)?;
            self.shared.sent_until.fetch_max(until, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Sends all new requests to the shim. The lease comes first.
    fn send_requests(&self, handle: &mut Handle, state: &mut ShimState) -> Result<(), ClientError> {
        let connection = handle.connection();
        self.send_lease(connection)?;

        while let Ok(order) = self.orders.try_recv() {
            match order {
                // Nothing may thaw a service that is being parked.
                Order::Thaw | Order::Finish if state.parking.is_some() => {}
                Order::Freeze(answer) if state.parking.is_some() => {
                    let _ = answer.try_send(Err(FreezeError::BeingStarted));
                }
                Order::Freeze(answer) => match connection.send(Request::Freeze) {
                    Ok(call) => state.freeze = Some((call, answer)),
                    Err(error) => drop(answer.try_send(Err(FreezeError::Shim(error)))),
                },
                Order::Thaw => {
                    state.mark_thawed();
                    connection.send(Request::Thaw)?;
                }
                Order::Finish => {
                    state.mark_thawed();
                    // A check would count as a client, and a failed one would kill the service.
                    state.checks = None;
                    connection.send(Request::Thaw)?;
                }
                Order::Stop => state.stop(connection)?,
                Order::Park(parked) if !state.is_ending => {
                    state.mark_thawed();
                    if let Some((_, answer)) = state.freeze.take() {
                        let _ = answer.try_send(Err(FreezeError::BeingStarted));
                    }
                    state.parking = Some((connection.send(Request::Freeze)?, parked));
                }
                Order::Park(_) | Order::Yield(_) | Order::Retire => {}
                Order::Kill => state.kill(connection)?,
                Order::Fail(exit) => {
                    state.failure = Some(exit);
                    state.kill(connection)?;
                }
                Order::Commit { ticket, outcome } => {
                    if let Some(id) = commit_of(ticket, self.run_id) {
                        let result = result_of(outcome);
                        connection.send(Request::Committed { id, result })?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The exit to report for a service that has ended.
    fn on_exit(&self, state: &mut ShimState, how: &Termination, cause: Cause) -> Exit {
        if cause == Cause::Stopped && matches!(how, Termination::Signal(SIGKILL)) {
            tracing::warn!(
                "service {} was killed, because it had not ended {:?} after its stop signal",
                self.instance,
                state.stop_grace
            );
        }

        // The shim knows only that it was told to kill the service, and not why.
        match state.failure.take() {
            Some(failure) if cause == Cause::Killed => failure,
            _ => exit_of(how, cause),
        }
    }

    fn on_reply(&self, handle: &mut Handle, state: &mut ShimState, id: u64, reply: &Reply) {
        if let Reply::Refused(refusal) = reply {
            tracing::debug!(instance = %self.instance, %refusal, "the shim refused");
        }

        if let Reply::Status(status) = reply {
            pauses::report_ability(self, handle.files(), status);
            if !status.address_fault.is_empty() {
                self.report_address(&status.address_fault);
            }
            self.warn_and_keep(status.containment.exposure(), &self.shared.exposed);
            self.warn_and_keep(status.unlimited(), &self.shared.unlimited);
        }

        // A caller that has stopped waiting would never thaw the service.
        if Self::answer_freeze(state, id, reply) {
            state.mark_thawed();
            let _ = handle.connection().send(Request::Thaw);
        }
    }

    /// If this is the reply to a freeze, gives it to the caller. Returns true if the service is frozen now, but the
    /// caller does not wait any more.
    fn answer_freeze(state: &mut ShimState, id: u64, reply: &Reply) -> bool {
        let Some((_, answer)) = state.freeze.take_if(|(call, _)| *call == id) else { return false };

        let result = match reply {
            Reply::Ok => {
                let stayed_frozen = Arc::new(AtomicBool::new(true));
                state.stayed_frozen = Some(stayed_frozen.clone());
                state.is_frozen.store(true, Ordering::Release);
                Ok(stayed_frozen)
            }
            Reply::Refused(refusal) => Err(FreezeError::Refused(refusal.clone())),
            other => Err(FreezeError::Unexpected(Box::new(other.clone()))),
        };

        let is_frozen = result.is_ok();
        let is_abandoned = answer.try_send(result).is_err();
        is_frozen && is_abandoned
    }

    /// Logs a warning about the service, if there is one, and keeps it for the operator.
    fn warn_and_keep(&self, warning: Option<&'static str>, kept: &OnceLock<&'static str>) {
        let Some(why) = warning else { return };
        tracing::warn!("service {}: {why}", self.instance);
        let _ = kept.set(why);
    }

    fn on_notice(&self, state: &mut ShimState, notice: &Notice) {
        let instance = &self.instance;
        match notice {
            Notice::CommitRequested { id } => match ticket_of(*id, self.run_id) {
                Some(ticket) => self.report(Report::Commit { ticket }),
                None => tracing::warn!(%instance, id, "a commit number that no shim gives"),
            },
            Notice::Paused | Notice::Continued => {
                let is_paused = *notice == Notice::Paused;
                state.checks.iter().for_each(|checks| checks.set_paused(is_paused));
                state.pause.set(self, is_paused);
            }
            Notice::AddressFault { why } => self.report_address(why),
            Notice::BoundBroken { by_ns } => {
                tracing::error!(%instance, by_ns, "bound broken: a kill or a pause was not confirmed in time");
            }
            Notice::Late { by_ns } => tracing::warn!(%instance, by_ns, "this board stalls"),
            other => tracing::debug!(%instance, ?other, "shim"),
        }
    }
}

/// Reports why a floating address does not lead to an instance.
pub(super) fn report_address(
    reports: &mpsc::Sender<Reported>,
    instance: &Instance,
    epoch: Epoch,
    why: String,
) {
    if !why.is_empty() {
        tracing::warn!(%instance, "{why}");
    }
    // An error means that the driver is gone.
    let _ = reports.blocking_send((instance.clone(), Report::Address { epoch, why }));
}

impl ShimState {
    fn stop(&mut self, connection: &mut Connection) -> Result<(), ClientError> {
        self.mark_thawed();
        // A service that is about to end need not answer.
        (self.checks, self.parking, self.is_ending) = (None, None, true);
        let grace_ms = u32::try_from(self.stop_grace.as_millis()).unwrap_or(u32::MAX);
        connection.send(Request::Stop { grace_ms }).map(drop)
    }

    fn kill(&mut self, connection: &mut Connection) -> Result<(), ClientError> {
        (self.parking, self.is_ending) = (None, true);
        connection.send(Request::Kill).map(drop)
    }

    /// Marks the service as no longer frozen, also for a caller that relies on the freeze.
    fn mark_thawed(&mut self) {
        if let Some(stayed_frozen) = self.stayed_frozen.take() {
            stayed_frozen.store(false, Ordering::Release);
        }
        self.is_frozen.store(false, Ordering::Release);
    }
}

/// The node's number for the commit that this thread's shim calls `id`.
fn ticket_of(id: u64, run_id: u32) -> Option<u64> {
    let id = u32::try_from(id).ok()?;
    Some(u64::from(run_id) << TICKET_BITS | u64::from(id))
}

/// The number that this thread's shim gave the commit. `None` for a commit of an earlier shim: its answer
/// must not go to another commit with the same number.
fn commit_of(ticket: u64, run_id: u32) -> Option<u64> {
    (ticket >> TICKET_BITS == u64::from(run_id)).then_some(ticket & u64::from(u32::MAX))
}

fn result_of(outcome: CommitOutcome) -> CommitResult {
    match outcome {
        CommitOutcome::Ok(checkpoint) => CommitResult::Ok { checkpoint },
        CommitOutcome::Unprotected => CommitResult::Unprotected,
        CommitOutcome::Unknown => CommitResult::Unknown,
        CommitOutcome::Fenced => CommitResult::Fenced,
    }
}

pub(super) fn exit_of(how: &Termination, cause: Cause) -> Exit {
    match (cause, how) {
        (Cause::Fenced, _) => Exit::Fenced,
        (Cause::Stopped | Cause::Killed, _) => Exit::Stopped,
        (_, Termination::Code(code)) => Exit::Code { code: *code },
        (_, Termination::Signal(signal)) => Exit::Signal { signal: *signal },
        (_, Termination::NotStarted(why)) => Exit::Failed { why: why.clone() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_a_commit_of_an_earlier_shim_is_not_one_to_the_next_shims() {
        let ticket = ticket_of(1, 7).unwrap();
        assert_eq!(commit_of(ticket, 7), Some(1));
        assert_eq!(commit_of(ticket, 8), None);
        assert_eq!(ticket_of(1 << 32, 7), None);
    }
}
