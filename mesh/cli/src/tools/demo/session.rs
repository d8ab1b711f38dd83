//! Everything that a script uses: the boards, their events, the client and the timeline.

use std::collections::BTreeSet;
use std::time::Duration;

use super::args::MeshArgs;
use super::caller::ledger::Ack;
use super::caller::{Audit, Caller, Plan};
use super::events::EventLog;
use super::report::Timeline;
use super::rng::Rng;
use super::service::NAME;
use super::testbed::Testbed;
use crate::base::exit::Outcome;
use crate::tools::kv::CommitArg;

/// A mesh on this computer and everything around it.
#[derive(Debug)]
pub(super) struct Session {
    // Fields are dropped in their order, so the client ends before the boards.
    /// The client of the service.
    pub(super) caller: Caller,
    /// The events of the boards.
    pub(super) events: EventLog,
    /// The boards.
    pub(super) testbed: Testbed,
    /// The output and the metrics.
    pub(super) timeline: Timeline,
    /// When the service acknowledges a write.
    pub(super) commit: CommitArg,
    /// The time between two copies of its state, as in its file.
    pub(super) every: String,
    /// The size of a large file in the state, MiB.
    pub(super) size: u32,
    /// The random choices.
    pub(super) rng: Rng,
    /// All boards that were ever killed.
    pub(super) killed: Vec<usize>,
    /// Acknowledged writes that are known to be lost: connection and count.
    pub(super) lost: BTreeSet<(usize, u64)>,
}

/// How much the client writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// Connections that write at the same time.
    pub(super) connections: usize,
    /// The time between two writes of one connection.
    pub(super) every: Duration,
}

impl Session {
    /// Creates boards that do not run yet. With `prints`, the timeline is printed.
    ///
    /// # Errors
    /// The folder of the boards cannot be created.
    pub(super) fn new(args: &MeshArgs, seed: u64, load: Load, prints: bool) -> Outcome<Self> {
        // The demo connects through published ports, as a browser would. A trial measures the service directly.
        Self::on(Testbed::new(args, seed, prints)?, args, seed, load, prints)
    }

    /// A session with the boards of an existing testbed.
    ///
    /// # Errors
    /// The folder of the boards cannot be written.
    pub(super) fn on(
        testbed: Testbed,
        args: &MeshArgs,
        seed: u64,
        load: Load,
        prints: bool,
    ) -> Outcome<Self> {
        let timeline = Timeline::new(prints, args.nodes, seed, args.commit.name());
        let caller = Caller::new(Plan {
            name: NAME,
            homes: testbed.homes(),
            fixed: testbed.addresses(),
            file: testbed.folder().join("acknowledged.log"),
            connections: load.connections,
            every: load.every,
            timeout: testbed.timeouts.request(),
            read_timeout: testbed.timeouts.read(),
        })?;
        let events = EventLog::new(&testbed.homes(), NAME);
        Ok(Self {
            caller,
            events,
            testbed,
            timeline,
            commit: args.commit,
            every: args.every.clone(),
            size: 0,
            rng: Rng::new(seed),
            killed: Vec::new(),
            lost: BTreeSet::new(),
        })
    }

    /// Reads back the acknowledged writes from number `from` on, except those that are known to be lost. Adds
    /// the new losses to the known ones.
    ///
    /// # Errors
    /// The service does not return them in time.
    pub(super) async fn audit(
        &mut self,
        from: usize,
        wanted: impl Fn(&Ack) -> bool,
    ) -> Outcome<Audit> {
        let mut acks = self.caller.ledger().since(from);
        acks.retain(|ack| wanted(ack) && !self.lost.contains(&(ack.connection, ack.count)));
        let audit = self.caller.audit(acks, self.testbed.timeouts.standby()).await?;
        self.lost.extend(audit.lost.iter().map(|ack| (ack.connection, ack.count)));
        Ok(audit)
    }

    /// Ends every process and removes the folder. Returns the timeline, and the folder if it was kept.
    pub(super) fn end(mut self, keep: bool) -> (Timeline, Option<String>) {
        if keep {
            self.testbed.keep();
        }
        let kept = keep.then(|| self.testbed.folder().display().to_string());
        let Self { caller, events, testbed, timeline, .. } = self;
        drop((caller, events));
        drop(testbed);
        (timeline, kept)
    }
}
