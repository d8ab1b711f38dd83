//! One run of the service of the maps.

use std::collections::VecDeque;
use std::time::Duration;

use hedgerow_core::base::id::PublicKey;
use hedgerow_core::base::machine::Time;
use hedgerow_messaging::disk::MemoryDisk;
use hedgerow_messaging::maps::{Format, Log, Request, Service};

use super::{Caller, Context, Message};
use crate::Plant;

/// So short that each run cleans its log several times.
const SEGMENT_BYTES: u64 = 700;

pub(super) struct Server {
    index: usize,
    pub(super) service: Service<Caller>,
    log: Log,
    disk: MemoryDisk,
    inbox: VecDeque<(Caller, Request)>,
    /// The version that is on the disk, and when the service learns that.
    commit: Option<(u64, Time)>,
    condition: Condition,
    /// What this run has found. It stands for the synced files if commits skip their sync.
    first_disk: MemoryDisk,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Condition {
    Healthy,
    /// Its lease ends at this time. It still gets requests, but its commits do not end.
    CutOff(Time),
    /// Another board takes over.
    Replaced,
    Dead,
}

impl Server {
    pub(super) fn start(
        index: usize,
        disk: MemoryDisk,
        context: &mut Context<'_>,
    ) -> Result<Self, String> {
        context.trace.note(context.now, format_args!("run {index} of the maps begins"));
        let (log, state) =
            Log::open(&disk, SEGMENT_BYTES).map_err(|why| format!("log-opens: {why}"))?;
        let service = Service::new(state, Format::Log, index as u64 + 1, context.now);

        let (inbox, commit, first_disk) = (VecDeque::new(), None, disk.clone());
        Ok(Self {
            index,
            service,
            log,
            disk,
            inbox,
            commit,
            condition: Condition::Healthy,
            first_disk,
        })
    }

    pub(super) fn receive(&mut self, caller: Caller, request: Request) {
        self.inbox.push_back((caller, request));
    }

    pub(super) fn is_dead(&self) -> bool {
        self.condition == Condition::Dead
    }

    pub(super) fn lease_left(&self, context: &Context<'_>) -> Duration {
        match self.condition {
            Condition::Healthy => Duration::MAX,
            Condition::CutOff(until) => until.since(context.now),
            Condition::Replaced if context.plant == Some(Plant::StaleRead) => Duration::MAX,
            Condition::Replaced | Condition::Dead => Duration::ZERO,
        }
    }

    pub(super) fn inject_fault(&mut self, context: &mut Context<'_>) {
        if self.condition != Condition::Healthy {
            return;
        }

        if context.rng.one_in(2) {
            context.trace.note(context.now, format_args!("run {} is cut off", self.index));
            self.condition = Condition::CutOff(context.now + context.rng.millis(0..800));
        } else {
            // The power fails at one of the next steps of the disk.
            self.disk.steps_left = Some(context.rng.below(8));
        }
    }

    /// Returns the disk for the next run, at the moment at which this one loses its right to run.
    pub(super) fn step(&mut self, context: &mut Context<'_>) -> Option<MemoryDisk> {
        let now = context.now;
        if self.is_dead() {
            return None;
        }

        self.service.on_timeout(now);
        for (caller, request) in self.inbox.drain(..) {
            self.service.on_request(now, PublicKey([caller.0 as u8; 32]), request, caller);
        }
        if self.condition == Condition::Healthy && !self.commit(context) {
            context.trace.note(now, format_args!("run {} loses power", self.index));
            return Some(self.end(Condition::Dead, context));
        }

        for (caller, response) in self.service.take_responses(self.lease_left(context)) {
            context.network.send(now, &mut context.rng, Message::Response(caller, response));
        }
        let has_lost_lease = matches!(self.condition, Condition::CutOff(until) if until <= now);
        has_lost_lease.then(|| self.end(Condition::Replaced, context))
    }

    /// Advances the commits. False: the power has failed.
    fn commit(&mut self, context: &mut Context<'_>) -> bool {
        let Self { service, log, disk, commit, .. } = self;
        if let Some((version, _)) = commit.take_if(|(_, at)| *at <= context.now) {
            service.on_committed(version);
        }
        // A late start lets requests meet changes that are not on the disk.
        if commit.is_some() || !service.needs_commit() || context.rng.one_in(2) {
            return true;
        }

        let written =
            log.commit(disk, service.usage().0, |it| service.take_record(context.now, it));
        *commit = written.ok().map(|version| (version, context.now + context.rng.millis(0..60)));
        commit.is_some()
    }

    fn end(&mut self, condition: Condition, context: &mut Context<'_>) -> MemoryDisk {
        self.condition = condition;
        let skips_sync = context.plant == Some(Plant::SkippedSync);
        let mut disk = if skips_sync { self.first_disk.clone() } else { self.disk.clone() };

        // After the crash of a process alone, the files have all that it has written, synced or not.
        if context.rng.one_in(3) {
            disk.steps_left = None;
        } else {
            let loss_period = 2 + context.rng.below(8);
            disk.cut_power(|| !context.rng.one_in(loss_period));
        }
        disk
    }
}
