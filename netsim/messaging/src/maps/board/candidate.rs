//! One call of `lead` after another, on a clock that runs a little too slowly or too fast.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_messaging::maps::{Lease, Request, Response};

use crate::maps::Context;
use crate::world::Rng;

const NAME: &str = "pump";
const LEASE: Duration = Duration::from_millis(1800);

pub(super) struct Candidate {
    id: u64,
    /// The speed of its clock, in thousandths.
    clock_rate: u64,
    lease: Lease,
    epoch: Option<u64>,
    /// When each open request has left, on its own clock.
    sent: BTreeMap<u64, Time>,
    send_at: Time,
}

impl Candidate {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let (id, clock_rate, sent) = (rng.below(u64::MAX), 980 + rng.below(41), BTreeMap::new());
        Self { id, clock_rate, lease: Lease::new(LEASE), epoch: None, sent, send_at: Time(0) }
    }

    pub(super) fn leads(&self, now: Time) -> bool {
        !self.lease.time_left(self.clock(now)).is_zero()
    }

    /// Returns a request to send, with its number.
    pub(super) fn step(&mut self, context: &mut Context<'_>) -> Option<(u64, Request)> {
        let (name, call) = (NAME.to_owned(), context.rng.below(u64::MAX));
        if self.epoch.is_some() && (!self.leads(context.now) || context.rng.one_in(150)) {
            let (resigns, candidate) = (self.leads(context.now), self.id);
            *self = Self::new(&mut context.rng);
            return resigns.then_some((call, Request::Release { name, candidate }));
        }

        let now = self.clock(context.now);
        if now < self.send_at {
            return None;
        }
        self.send_at = now + self.lease.renewal_interval();
        self.sent.insert(call, now);

        let acquire = Request::Acquire {
            name: name.clone(),
            candidate: self.id,
            lease_ms: LEASE.as_millis() as u32,
        };
        Some((call, self.epoch.map_or(acquire, |epoch| Request::Renew { name, epoch })))
    }

    pub(super) fn on_response(
        &mut self,
        board: usize,
        call: u64,
        response: &Response,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (Some(sent), &Response::Done(epoch)) = (self.sent.remove(&call), response) else {
            return Ok(());
        };
        let now = self.clock(context.now);
        if self.epoch.is_some() {
            self.lease.on_renewed(sent, now);
            return Ok(());
        }
        if !self.lease.on_granted(sent, now) {
            return Ok(());
        }

        // A real candidate has one request at a time.
        self.sent.clear();
        self.epoch = Some(epoch);
        context
            .trace
            .note(context.now, format_args!("board {board} leads, with the epoch {epoch}"));
        context.seen.leaders += 1;
        let before = std::mem::replace(&mut context.seen.highest_epoch, epoch);
        if epoch > before { Ok(()) } else { Err(format!("epochs-rise: {epoch} follows {before}")) }
    }

    fn clock(&self, now: Time) -> Time {
        Time(now.0 * self.clock_rate / 1000)
    }
}
