//! The agents' part of scaling: they measure the load, ask the policies, and run `retire` commands.
//!
//! The instances that serve share the CPU demand evenly, and each board has one core. Data fills one shard after the other.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Begin, Command};
use hedgerow_core::interface::scaling::{Provision, Retiring};
use hedgerow_core::policy::scaling::{
    BoardLoad, Fill, INTERVAL, Policy, Proposal, Readiness, ServiceLoad, View, built_in,
};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::scaling::PolicyName;

use super::World;
use super::task::Task;
use crate::load::{ScalePlan, WILD, level};
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::ServiceEvent;
use crate::time::{Nanos, SECOND};

/// A shard takes data up to this share of its disk, percent.
const SHARD_FULL: u64 = 90;

/// An agent: its board, and the number of its process.
type Agent = (BoardIndex, u32);

#[derive(Default)]
pub(super) struct Scalers {
    policies: BTreeMap<(Agent, PolicyName), Box<dyn Policy>>,
    /// The `retire` commands that run, and since when.
    commands: BTreeMap<(Agent, Retiring), Nanos>,
    /// The shards whose data is on other shards.
    handed_over: BTreeSet<Instance>,
    /// The last count of each service, and whether it last grew.
    counts: BTreeMap<String, (usize, Option<bool>)>,
}

/// A test policy that proposes random counts and weights, also for services that it does not manage.
struct RandomPolicy(Stream);

impl Policy for RandomPolicy {
    fn decide(&mut self, _: Time, view: &View) -> Vec<Proposal> {
        let rng = &mut self.0;
        let propose = |service: &ServiceLoad| {
            let mut service = service.clone();
            if rng.percent(10) {
                service.name = rng.pick(&["", "kv", "../etc"]).to_owned();
            }
            match rng.percent(70) {
                true => Proposal::count(&service, rng.pick(&[0, 0, 1, 2, 3, u16::MAX]), "\n"),
                false => {
                    Proposal::weights(&service, vec![rng.pick(&[0, 9]); rng.pick(&[0, 1, 99])], "")
                }
            }
        };
        let mut all: Vec<_> = view.services.iter().map(propose).collect();
        let boards = view.boards.iter().chain(&view.sleepers).filter_map(|it| it.node);
        for board in boards.filter(|_| !view.sleepers.is_empty()) {
            match rng.below(40) {
                0 => all.push(Proposal::wake(board, "\n")),
                1..10 => all.push(Proposal::sleep(board, "")),
                _ => {}
            }
        }
        all
    }
}

impl World {
    /// One round of all agents. A plan without scaling has none.
    pub(super) fn scale(&mut self) {
        self.later(self.now + INTERVAL.as_nanos() as Nanos, Task::Scale);
        self.record_counts();
        let mut before = std::mem::take(&mut self.scalers.commands);
        for board in 0..self.plan.boards {
            let state = &self.boards[usize::from(board)];
            let Some(node) = &state.node else { continue };
            let (agent, local) = ((board, state.process), state.clock.local(self.now));
            let is_paused = self.net.paused[usize::from(board)];
            let (views, retiring) = (node.scaling_views(local), node.retiring());
            for (name, view) in views.into_iter().filter(|_| !is_paused) {
                self.ask_policy(agent, name, (local, view));
            }
            for key in retiring.into_iter().map(|it| (agent, it)) {
                let since = before.remove(&key).unwrap_or(self.now);
                if is_paused || !self.end_command(board, &key.1, since) {
                    self.scalers.commands.insert(key, since);
                }
            }
        }
    }

    /// A shard that starts empty after a shard with the same name has retired is a new instance.
    pub(super) fn reset_if_new_shard(&mut self, instance: &Instance, begin: Begin) {
        if matches!(begin, Begin::Empty { .. }) && self.scalers.handed_over.remove(instance) {
            self.boards.iter_mut().for_each(|board| board.host.reset_instance(instance));
            self.see(0, SimEvent::Service(&ServiceEvent::Anew { instance: instance.clone() }));
        }
    }

    fn ask_policy(&mut self, agent: Agent, name: PolicyName, (local, mut view): (Time, View)) {
        let mut rng = Stream::new(self.plan.seed, Purpose::Services, 42, self.now);
        view.services.iter_mut().for_each(|service| self.measure(service, &mut rng));
        let random = || (*name == *WILD).then(|| Box::new(RandomPolicy(rng)) as Box<dyn Policy>);
        let key = (agent, name.clone());
        let known = self.scalers.policies.remove(&key);
        let Some(mut policy) = known.or_else(|| built_in(&name)).or_else(random) else { return };
        for proposal in policy.decide(local, &view) {
            self.ask(
                agent.0,
                Command::Provision(Provision::Propose(name.clone(), proposal.bounded())),
            );
        }
        self.scalers.policies.insert(key, policy);
    }

    fn measure(&self, service: &mut ServiceLoad, rng: &mut Stream) {
        let Some(plan) = self.scale_plan(&service.name) else { return };
        let share = level(&plan.cpu, self.now) / service.serving().count().max(1) as u64;
        let mut data = level(&plan.data, self.now);
        for ordinal in 0..service.instances.len() {
            let held = data.min(SHARD_FULL);
            data -= held;
            let it = &service.instances[ordinal];
            if it.board.and_then(|node| self.running(&node)).is_none() {
                continue;
            }
            let share = if it.readiness == Readiness::Serves { share } else { 0 };
            let noisy = (share + rng.below(2 * plan.noise + 1)).saturating_sub(plan.noise);
            let (used, mut board) = (noisy.min(100) * 10, BoardLoad::default());
            board.cpu = Some(Fill { used, total: 1000 });
            board.memory = Some(Fill { used: 10, total: 100 });
            board.disk = Some(Fill { used: held, total: 100 });
            service.measure(ordinal, &board, (Some(used), None));
        }
    }

    /// Returns whether the command has ended.
    fn end_command(&mut self, board: BoardIndex, retiring: &Retiring, since: Nanos) -> bool {
        let Some(plan) = self.scale_plan(&retiring.instance.service) else { return false };
        let shim = self.boards[usize::from(board)].host.shims.get(&retiring.instance);
        let runs = shim.is_some_and(|it| it.run.is_some() && it.epoch == retiring.epoch);
        if self.now < since + plan.retire * SECOND {
            return false;
        }
        let works = runs && self.now >= plan.retire_fails_until * SECOND;
        self.scalers.handed_over.extend(works.then(|| retiring.instance.clone()));
        let result = if works { Ok(()) } else { Err(Text::capped("it has failed")) };
        self.ask(board, Command::Provision(Provision::Retired(retiring.clone(), result)));
        true
    }

    fn record_counts(&mut self) {
        let Some(table) = self.newest_table() else { return };
        let count = |name: &str| {
            table.rows.iter().filter(|row| *row.service == *name && !row.retiring).count()
        };
        let counts = table.scales.iter().map(|it| (it.service.to_string(), count(&it.service)));
        for (name, count) in counts.collect::<Vec<_>>() {
            let (before, grew) = self.scalers.counts.entry(name.clone()).or_insert((count, None));
            if count != *before {
                let grows = count > std::mem::replace(before, count);
                let reverses = grew.replace(grows) == Some(!grows);
                self.records.entry(name).or_default().reversals += u64::from(reverses);
            }
        }
    }

    fn scale_plan(&self, service: &str) -> Option<&ScalePlan> {
        self.plan.service_of(service)?.placing.scale.as_ref()
    }
}
