//! One seed. A first run of the mesh finds out the roles at a random moment. Then the mesh runs again from
//! its beginning for each fault, which hits the boards with these roles. Equal plans give equal runs, so all
//! runs of a seed are the same until that moment. Each run is a complete plan.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::{Result, ensure};
use hedgerow_core::service::spec::{Commit, KeepStates, OnIsolation};
use hedgerow_netsim::campaign;
use hedgerow_netsim::distribution::LinkModel;
use hedgerow_netsim::faults::{Fault, Timed};
use hedgerow_netsim::observe::Finding;
use hedgerow_netsim::plan::{Outcome, Plan};
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::seed::{Purpose, Stream};
use hedgerow_netsim::service::Service;
use hedgerow_netsim::time::{Nanos, SECOND};

use crate::cases::{Case, SERVICE, Situation};
use crate::ledger::{Ledger, Lost, Recorder, Roles};

/// The time at which the operator orders the service.
const ORDERED: Nanos = 10 * SECOND;
/// Faults begin in the ten seconds after this time. The mesh has settled by then.
const SETTLED: Nanos = 25 * SECOND;
/// The size of the service's state, bytes.
const BYTES: u64 = 100 << 10;
const EVERY: Nanos = SECOND;
/// Bytes are counted for this long before the fault.
const COUNTED: Nanos = 10 * SECOND;

/// A mesh, and the moment of the fault.
pub(crate) struct Trial {
    plan: Plan,
    now: Nanos,
    roles: Roles,
    bytes_per_second: u64,
}

/// The result of one fault.
pub(crate) struct Run {
    /// The plan that repeats the run.
    pub(crate) plan: Plan,
    /// How long it took until the required event. `None`: it did not happen in time.
    pub(crate) took: Option<Nanos>,
    /// The longest time without a running service, from the moment that times are measured from.
    pub(crate) pause: Nanos,
    /// The service was down although it must not be.
    pub(crate) paused: bool,
    /// `None`: the service did not start again.
    pub(crate) lost: Option<Lost>,
    pub(crate) findings: Vec<Finding>,
}

impl Trial {
    /// `None` if some role has no board at the random moment, or if one board has two roles that two boards
    /// could have.
    ///
    /// # Errors
    /// A rule was broken before the fault.
    pub(crate) fn of(plan: Plan) -> Result<Option<Self>> {
        let (seed, boards, now) = (plan.seed, plan.boards, plan.horizon);
        let (ledger, outcome) = run(&plan);
        let findings = outcome.findings;
        ensure!(findings.is_empty(), "seed {seed}, before anything happened: {findings:?}");
        let is_apart = |Roles { active, standby, master, .. }: &Roles| {
            active != master && (standby != master || boards == 2)
        };
        let roles = ledger.roles(now).filter(is_apart);
        Ok(roles.map(|roles| {
            let bytes_per_second = ledger.sent(roles.active, now - COUNTED) * SECOND / COUNTED;
            Self { plan, now, roles, bytes_per_second }
        }))
    }

    /// The rate of the messages that the active sent shortly before the fault, without states and without headers.
    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    /// The roles at the moment of the fault.
    pub(crate) fn roles(&self) -> &Roles {
        &self.roles
    }

    /// The longest time to wait. Without loss, a takeover takes at most the promise time, the election delay of the
    /// board's rank, and one `timeout`. A standby that does not answer is replaced after two timeouts.
    fn bound(&self) -> Nanos {
        5 * timeout(&self.plan) + 10 * SECOND
    }

    /// Runs one fault. `number` selects its random stream. `None`: the fault waited for the first copy to a new
    /// standby, which never began.
    ///
    /// # Errors
    /// The run differs from the first one before the fault.
    pub(crate) fn run(&self, number: u64, case: &Case) -> Result<Option<Run>> {
        let seed = self.plan.seed;
        let mut setup = Situation {
            now: self.now,
            roles: self.roles,
            boards: self.plan.boards,
            timeout: timeout(&self.plan),
            rng: Stream::new(seed, Purpose::Faults, 1 + number, 0),
        };
        let mut injection = (case.begin)(&mut setup);
        let mut plan = self.plan.clone();
        plan.schedule = injection.schedule;
        plan.horizon = injection.since + self.bound();
        let (mut ledger, mut outcome) = run(&plan);
        ensure!(
            ledger.roles_at_fault() == Some(self.roles),
            "seed {seed}, {}: {:?} when the fault began, {:?} when it was looked at",
            case.name,
            ledger.roles_at_fault(),
            self.roles
        );
        if injection.crash_in_first_copy && outcome.findings.is_empty() {
            let first_copy = ledger.first_copy(injection.since, self.roles.active, plan.horizon);
            let Some((from, to)) = first_copy else { return Ok(None) };
            injection.since = setup.rng.between(from, to);
            let fault = Fault::PowerCut { node: self.roles.active };
            plan.schedule.push(Timed { at: injection.since, cue: None, lasts: None, fault });
            plan.horizon = injection.since + self.bound();
            (ledger, outcome) = run(&plan);
        }
        let (since, end) = (injection.since, plan.horizon);
        let took = injection.goal.took(&ledger, self.roles, since, end);
        let pause = ledger.longest_pause(since, end);
        let paused = pause > 0 && !injection.goal.may_pause();
        Ok(Some(Run { plan, took, pause, paused, lost: ledger.lost(), findings: outcome.findings }))
    }
}

/// A mesh with one service. The plan ends at a random moment, at which the faults will begin.
pub(crate) fn plan(seed: u64, boards: BoardIndex, link: LinkModel, loss_percent: u8) -> Plan {
    let mut rng = Stream::new(seed, Purpose::Faults, 0, 0);
    let now = rng.between(SETTLED, SETTLED + 10 * SECOND);
    let mut plan = Plan::calm(seed, boards, now);
    "takeover".clone_into(&mut plan.name);
    (plan.link, plan.preset, plan.loss_percent) = (link, link.preset(), loss_percent);
    // The service is not ordered on the founder, which is master unless another board has a higher rank.
    plan.services.push(Service {
        name: SERVICE.to_owned(),
        at: ORDERED,
        board: boards - 1,
        every: EVERY,
        commit: Commit::Standby,
        stateful: true,
        on_isolation: OnIsolation::Fence,
        keep_states: KeepStates::default(),
        fsync: None,
        job: None,
        bytes: BYTES,
        placing: Default::default(),
    });
    plan
}

/// Lease and grace (T + t), in ns.
fn timeout(plan: &Plan) -> Nanos {
    (plan.preset.lease + plan.preset.grace).as_nanos() as Nanos
}

fn run(plan: &Plan) -> (Ledger, Outcome) {
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let outcome = campaign::run(plan, Some(Box::new(Recorder(Rc::clone(&ledger)))));
    (ledger.take(), outcome)
}
