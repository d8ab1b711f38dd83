//! The actions of boards. Each rule names the function of the core that it follows.

mod election;
mod support;
mod takeover;

use super::faults::Fault;
use super::state::{MASTERS, Master, State, Support, WORKERS};
use election::win;
use support::is_possible_after_death;
use takeover::{ask, learn};

/// The bounds of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// If false, no service runs.
    pub(crate) workers: bool,
    pub(crate) terms: u8,
    pub(crate) epochs: u8,
    /// The length of a lease in ticks. It is the lease time L on the slowest clock that the core allows, which equals
    /// the promise time P on the fastest clock.
    pub(crate) lease: u8,
    pub(crate) master_crashes: u8,
    pub(crate) worker_crashes: u8,
    /// If true, answers and disks take time: ticks and crashes may come between a request and its answer.
    pub(crate) delays: bool,
    pub(crate) leases: Leases,
    /// If true, the master and the standby may die together, as one board.
    pub(crate) death: bool,
}

/// Where an active gets its leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Leases {
    /// From its standby and from the master.
    Grants,
    /// From a majority of the voters (rule `voters-extend-lease`).
    Support,
    Both,
}

/// One event. Masters and workers are numbered from zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// A tick passes.
    Tick,
    StartElection(usize, u8),
    /// A vote becomes durable.
    Persist(usize),
    /// The candidate's request arrives at the voter.
    Vote(usize, usize),
    Win(usize),
    /// The master's heartbeat arrives at the voter, and the voter sends its answer.
    Heartbeat(usize, usize),
    /// The answer to a heartbeat arrives.
    Answer(usize),
    /// The placement table of this term becomes durable on this master.
    Copy(usize, usize),
    /// The master learns that a majority has stored its table, and announces the table.
    Commit(usize),
    StepDown(usize),
    CrashMaster(usize),
    /// A voter crashes, and restarts with an older release.
    RestartOlder(usize),
    /// The board of this master is the standby too, and dies permanently.
    Die(usize),
    /// The active's request arrives at its standby, and the standby sends a grant.
    RenewPair(usize),
    /// The same, with a master as the grantor.
    RenewMaster(usize, usize),
    /// A grant arrives.
    Grant(usize),
    /// The active's request arrives at a voter, and the voter sends its support: its part of a lease extension.
    Support(usize, usize),
    /// The support of the voters arrives.
    CountSupport(usize),
    Start(usize),
    /// The standby sends `Take`, its request for a takeover.
    Ask(usize),
    /// `Take` arrives at a master, which agrees.
    Take(usize, usize),
    /// An active asks for a new epoch for itself (an operator's `restore`).
    NewEpoch(usize, usize),
    /// The announcement of this epoch arrives.
    Learn(usize, u8),
    /// The agent of a worker ends and starts again. Its shim and the container continue. The journal may have
    /// lost the newest row.
    CrashAgent(usize, u8),
    /// The same, and the container ends too.
    CrashWorker(usize, u8),
    /// Only with a planted fault: the standby starts the service without a vote.
    StartUnvoted(usize),
}

/// The rules within some bounds. A planted fault may leave one of them out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) bounds: Bounds,
    pub(crate) fault: Option<Fault>,
}

impl Rules {
    fn lacks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// How long a grantor is bound by granting a lease of this length (`promises.rs`, `promised`).
    fn promised(&self, lease: u8) -> u8 {
        lease - u8::from(self.lacks(Fault::NoDriftMargin))
    }

    /// All events that might happen. [`Rules::after`] decides whether they can.
    pub(crate) fn candidates(&self, actions: &mut Vec<Action>) {
        let grants = self.bounds.leases != Leases::Support;
        let support = self.bounds.leases != Leases::Grants;
        actions.push(Action::Tick);
        for one in 0..MASTERS {
            actions.extend((1..=self.bounds.terms).map(|term| Action::StartElection(one, term)));
            for other in (0..MASTERS).filter(|other| *other != one) {
                actions.extend([Action::Vote(one, other), Action::Heartbeat(one, other)]);
            }
            actions.extend((1..=usize::from(self.bounds.terms)).map(|t| Action::Copy(t, one)));
            actions.extend([Action::Persist(one), Action::Win(one), Action::Answer(one)]);
            actions.extend([Action::Commit(one), Action::StepDown(one), Action::CrashMaster(one)]);
            actions.extend(support.then_some(Action::RestartOlder(one)));
            actions.extend(self.bounds.death.then_some(Action::Die(one)));
        }
        for worker in (0..WORKERS).filter(|_| self.bounds.workers) {
            for master in 0..MASTERS {
                actions.extend(grants.then_some(Action::RenewMaster(worker, master)));
                actions.extend(support.then_some(Action::Support(worker, master)));
                actions.extend([Action::Take(worker, master), Action::NewEpoch(worker, master)]);
            }
            for epoch in 1..=self.bounds.epochs {
                actions.extend([Action::Learn(worker, epoch), Action::CrashAgent(worker, epoch)]);
                actions.push(Action::CrashWorker(worker, epoch));
            }
            if grants {
                actions.extend([Action::RenewPair(worker), Action::Grant(worker)]);
            }
            actions.extend((support && self.bounds.delays).then_some(Action::CountSupport(worker)));
            actions.extend([Action::Start(worker), Action::Ask(worker)]);
            if self.lacks(Fault::SilenceIsEnough) {
                actions.push(Action::StartUnvoted(worker));
            }
        }
    }

    /// The state after an event. `None`: the event cannot happen.
    pub(crate) fn after(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => self.tick(&mut next),
            Action::StartElection(candidate, term) => {
                self.start_election(&mut next, candidate, term)?
            }
            Action::Persist(voter) => self.persist(&mut next, voter)?,
            Action::Vote(candidate, voter) => self.vote(&mut next, candidate, voter)?,
            Action::Win(candidate) => win(&mut next, candidate)?,
            Action::Heartbeat(master, voter) => self.heartbeat(&mut next, master, voter)?,
            Action::Answer(master) => {
                next.masters[master].leadership_mut()?.take_answer();
            }
            Action::Copy(term, voter) => self.copy(&mut next, term, voter)?,
            Action::Commit(master) => self.commit(&mut next, master)?,
            Action::StepDown(master) => self.resign(&mut next, master)?,
            Action::CrashMaster(master) => self.crash_master(&mut next, master)?,
            Action::RestartOlder(voter) => self.restart_older(&mut next, voter)?,
            Action::Die(master) => self.die(&mut next, master)?,
            Action::RenewPair(active) => self.renew_pair(&mut next, active)?,
            Action::RenewMaster(active, master) => self.renew_master(&mut next, active, master)?,
            Action::Grant(worker) => next.workers[worker].take_grant(),
            Action::Support(active, voter) => self.support(&mut next, active, voter)?,
            Action::CountSupport(active) => self.count_support(&mut next, active),
            Action::Start(worker) => self.start(&mut next, worker)?,
            Action::Ask(worker) => ask(&mut next, worker)?,
            Action::Take(worker, master) => self.take(&mut next, worker, master)?,
            Action::NewEpoch(worker, master) => self.new_epoch(&mut next, worker, master)?,
            Action::Learn(worker, epoch) => learn(&mut next, worker, epoch)?,
            Action::CrashAgent(worker, row) => self.crash_worker(&mut next, worker, row, true)?,
            Action::CrashWorker(worker, row) => self.crash_worker(&mut next, worker, row, false)?,
            Action::StartUnvoted(worker) => self.start_unvoted(&mut next, worker)?,
        }
        if state.death.is_some() && !is_possible_after_death(state, &next) {
            return None;
        }
        for leadership in next.masters.iter_mut().filter_map(Master::leadership_mut) {
            // An answer that does not extend the lease has no effect.
            leadership.answer =
                if leadership.answer > leadership.lease { leadership.answer } else { 0 };
        }
        for worker in &mut next.workers {
            worker.grant = if worker.grant > worker.lease { worker.grant } else { 0 };
        }
        (next != *state).then_some(next)
    }

    /// Every lease and every promise gets a tick shorter, and the shim kills a container without a lease.
    fn tick(&self, next: &mut State) {
        let count_down = |left: &mut u8| *left = left.saturating_sub(1);
        let ages = !self.lacks(Fault::LeaseFromReceipt);
        next.death.iter_mut().for_each(count_down);
        for master in &mut next.masters {
            count_down(&mut master.promise);
            count_down(&mut master.restart_wait);
            count_down(&mut master.support.lease);
            count_down(&mut master.support.promise);
            if master.support.lease == 0 {
                master.support = Support::default();
            }
            if let Some(leadership) = master.leadership_mut() {
                count_down(&mut leadership.lease);
                count_down(&mut leadership.granted);
                // Answers in transit get older too.
                if ages {
                    count_down(&mut leadership.answer);
                }
            }
        }
        for worker in &mut next.workers {
            count_down(&mut worker.lease);
            count_down(&mut worker.promise);
            count_down(&mut worker.restart_wait);
            if ages {
                count_down(&mut worker.grant);
            }
            if worker.lease == 0 {
                worker.runs = 0;
            }
        }
    }
}
