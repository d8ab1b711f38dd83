//! Pauses a service whose lease has ended, instead of killing it (rule `paused-until-lease`).
//!
//! ```text
//! running ──until - D──▶ freezing ──confirmed──▶ paused ──Extend──▶ running
//!                            └──────────────────────┴──▶ killing
//! ```
//!
//! Only a valid lease thaws a paused service. Each other way out of the pause is a kill, which needs no thaw.

use hedgerow_sys::clock;

use super::{FREEZE_RETRY_NS, Shim};
use crate::logs::Stream;
use crate::run::still::Stillness;
use crate::wire::{Cause, Notice, Phase};

/// One pause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    began: u64,
    /// The service is killed at this time, unless the freeze is confirmed. None: it is.
    confirm_by: Option<u64>,
    /// When an agent last asked to keep the service.
    pub(super) kept_at: u64,
}

impl Pause {
    pub(super) fn next_check(self, now: u64) -> u64 {
        self.confirm_by.map_or(self.ends_at(), |_| now + FREEZE_RETRY_NS)
    }

    fn ends_at(self) -> u64 {
        (self.kept_at + WITHOUT_AGENT_NS).min(self.began + PAUSE_NS_MAX)
    }
}

impl Shim {
    /// The lease ends within the kill bound. Pauses the service if that is possible, and kills it otherwise.
    pub(super) fn on_lease_end(&mut self, now: u64) {
        self.expire_lease();
        // The other half is left for a kill.
        let confirm_by = now + self.instance.kill_bound_ns() / 2;
        let run = self.run.as_mut().filter(|_| self.phase == Phase::Running);
        if run.is_none_or(|run| run.begin_pause(confirm_by).is_err()) {
            return self.fence(now);
        }
        self.pause = Some(Pause { began: now, confirm_by: Some(confirm_by), kept_at: now });
        self.peers.notify(Notice::Paused);
    }

    pub(super) fn poll_pause(&mut self) {
        let (Some(pause), Some(run)) = (&mut self.pause, &self.run) else { return };
        let now = clock::now_ns();
        let why = match pause.confirm_by.map(|by| (run.stillness(), by)) {
            None if now < pause.ends_at() => return,
            None => "it has got no new lease in time",
            Some((Stillness::Still, _)) => {
                pause.confirm_by = None;
                if let Some(by_ns) = self.deadline.confirm_pause(now) {
                    self.peers.notify(Notice::BoundBroken { by_ns });
                }
                return;
            }
            Some((Stillness::NotYet, by)) if now < by => return,
            Some((Stillness::NotYet, _)) => "it did not freeze in time",
            Some((Stillness::Never(why), _)) => why,
        };
        self.fence(now);
        let line = format!("hedgerow: the service has no lease, and is killed: {why}\n");
        self.disk.take(Stream::Err, line.as_bytes());
    }

    /// Ends the pause, if there is one. Call it when the lease file is valid again.
    pub(super) fn end_pause(&mut self, now: u64) {
        let (Some(_), Some(run)) = (self.pause.take(), &self.run) else { return };
        // A capture may still need the freeze.
        match run.freeze(self.frozen) {
            Ok(()) => self.peers.notify(Notice::Continued),
            Err(_) => self.fence(now),
        }
    }

    fn fence(&mut self, now: u64) {
        self.kill(now, Cause::Fenced);
        self.peers.notify(Notice::Fenced { until: self.deadline.until().unwrap_or(now) });
    }
}

/// Only an agent learns that the epoch is over. Until the kill, the kernel keeps the connections of the service alive,
/// and with them its locks in other systems. This time is enough for the restart of an agent.
const WITHOUT_AGENT_NS: u64 = 5_000_000_000;
/// The longest pause. It outlasts the reboot of a switch or a router.
const PAUSE_NS_MAX: u64 = 600_000_000_000;
