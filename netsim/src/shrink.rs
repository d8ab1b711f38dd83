//! Shrinking: finds a small plan that breaks the same rule.
//!
//! A failing random schedule has dozens of faults, and most of them do not matter. First faults are removed
//! in halves, quarters and so on (ddmin; Zeller and Hildebrandt, IEEE TSE 28(2), 2002). Then boards and
//! services are removed, and then everything else that makes a schedule hard to read, until nothing more can
//! go. Each random draw has a key for its purpose, so a removed part does not change the other draws.
//!
//! Several candidates run at the same time. The first one in order that fails is taken, so the result does
//! not depend on the number of threads. It depends only on the time limit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::campaign;
use crate::cue::Cue;
use crate::faults::{Fault, Timed};
use crate::observe::Finding;
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smaller plan.
    pub plan: Plan,
    /// The broken rule.
    pub finding: Finding,
    /// Number of faults before shrinking.
    pub faults_before: usize,
    /// Number of runs.
    pub runs: u64,
    /// Wall time.
    pub took: Duration,
    /// True if nothing more could be removed. False if the time limit came first.
    pub minimal: bool,
}

struct Shrinker<'a> {
    fails: &'a (dyn Fn(&Plan) -> Vec<Finding> + Sync),
    plan: Plan,
    finding: Finding,
    runs: u64,
    deadline: Instant,
    workers: usize,
}

/// Makes a failing plan smaller until the time is over. `None`: the plan does not fail.
pub fn shrink(plan: &Plan, budget: Duration) -> Option<Shrunk> {
    shrink_by(plan, budget, |plan| campaign::run(plan, None).findings)
}

/// Like [`shrink`], but for a failure of your own: `fails` says what is wrong with a plan. It is called on
/// several threads at once.
pub fn shrink_by(
    plan: &Plan,
    budget: Duration,
    fails: impl Fn(&Plan) -> Vec<Finding> + Sync,
) -> Option<Shrunk> {
    let began = Instant::now();
    let finding = fails(plan).into_iter().next()?;
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let deadline = began + budget;
    let mut shrinker =
        Shrinker { fails: &fails, plan: plan.clone(), finding, runs: 1, deadline, workers };
    let minimal = shrinker.reduce();
    let Shrinker { plan: least, finding, runs, .. } = shrinker;
    let faults_before = plan.schedule.len();
    Some(Shrunk { plan: least, finding, faults_before, runs, took: began.elapsed(), minimal })
}

impl Shrinker<'_> {
    /// Removes parts until nothing helps. Returns false if the time is over first.
    fn reduce(&mut self) -> bool {
        self.cut_short();
        loop {
            let before = size(&self.plan);
            self.drop_faults();
            self.drop_boards();
            self.drop_services();
            self.remove_noise();
            self.simplify();
            if self.is_over() {
                return false;
            }
            if size(&self.plan) == before {
                return true;
            }
        }
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Removes what comes after the failure, and expectations that do not matter for it.
    fn cut_short(&mut self) {
        let at = self.finding.at;
        let only = |index: usize| {
            let mut plan = self.plan.clone();
            plan.expects = vec![plan.expects.swap_remove(index)];
            plan
        };
        let due = |index: &usize| self.plan.expects[*index].0 <= at;
        let mut alone: Vec<Plan> = (0..self.plan.expects.len()).filter(due).map(only).collect();
        if self.finding.rule != "expectation" {
            let mut plan = self.plan.clone();
            plan.expects.clear();
            alone = vec![plan];
        }
        self.first_of(alone);
        let mut plan = self.plan.clone();
        plan.horizon = plan.horizon.min(at + MILLI);
        plan.schedule.retain(|timed| timed.at <= at);
        plan.expects.retain(|(by, _)| *by <= at);
        plan.heal_at = plan.heal_at.filter(|heal_at| *heal_at <= at);
        plan.settle_within = plan.settle_within.filter(|_| plan.heal_at.is_some());
        self.first_of(vec![plan]);
    }

    /// Removes as many faults as possible: first half of them at once, then a quarter, then fewer.
    fn drop_faults(&mut self) {
        let mut chunk = self.plan.schedule.len().div_ceil(2);
        while chunk > 0 && !self.is_over() {
            let mut from = 0;
            while from < self.plan.schedule.len() && !self.is_over() {
                let starts = (from..self.plan.schedule.len()).step_by(chunk).take(self.workers);
                let starts: Vec<usize> = starts.collect();
                let candidates = starts.iter().map(|start| self.without(*start, chunk)).collect();
                match self.first_of(candidates) {
                    // The faults after the removed ones have moved up.
                    Some(which) => from = starts[which],
                    None => from += starts.len() * chunk,
                }
            }
            chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2) };
        }
    }

    fn without(&self, start: usize, count: usize) -> Plan {
        let mut plan = self.plan.clone();
        let end = plan.schedule.len().min(start + count);
        plan.schedule.drain(start..end);
        plan
    }

    /// Removes boards: first searches the smallest mesh that still fails, then removes single boards.
    fn drop_boards(&mut self) {
        let smaller = (1..self.plan.boards).map(|boards| self.with_boards(boards)).collect();
        self.first_of(smaller);
        let absent = |board| {
            let mut plan = self.plan.clone();
            plan.schedule.retain(|timed| !timed.fault.boards().contains(&board));
            plan.late.insert(board);
            (plan.late != self.plan.late || size(&plan) < size(&self.plan)).then_some(plan)
        };
        let absent = (1..self.plan.boards).filter_map(absent).collect();
        self.all_of(absent, |plan, smaller| {
            plan.late.extend(&smaller.late);
            plan.schedule.retain(|timed| smaller.schedule.contains(timed));
        });
    }

    fn with_boards(&self, boards: BoardIndex) -> Plan {
        let mut plan = self.plan.clone();
        plan.boards = boards;
        let known = |board: &BoardIndex| *board < boards;
        plan.late.retain(known);
        plan.strangers.retain(known);
        plan.relays.retain(known);
        plan.older.retain(known);
        plan.services.iter_mut().for_each(|service| service.board = service.board.min(boards - 1));
        let awaits = |timed: &Timed| timed.cue.as_ref().is_none_or(|cue| cue.board < boards);
        plan.schedule.retain_mut(|timed| awaits(timed) && fits(&mut timed.fault, boards));
        plan.expects.retain(|(_, expect)| expect.boards().iter().all(known));
        plan
    }

    fn drop_services(&mut self) {
        for number in (0..self.plan.services.len()).rev() {
            let mut plan = self.plan.clone();
            let gone = plan.services.remove(number);
            let is_gone =
                |name: Option<&str>| name.and_then(|it| self.plan.service_of(it)) == Some(&gone);
            let awaits = |timed: &Timed| is_gone(timed.cue.as_ref().and_then(Cue::service));
            plan.schedule.retain(|timed| !is_gone(timed.fault.service()) && !awaits(timed));
            plan.expects.retain(|(_, expect)| !is_gone(expect.service()));
            self.first_of(vec![plan]);
        }
    }

    /// Removes loss and clock errors, because a run without them is easier to understand.
    fn remove_noise(&mut self) {
        let mut plan = self.plan.clone();
        plan.loss_percent = 0;
        if self.plan.loss_percent > 0 {
            self.first_of(vec![plan]);
        }
        let mut plan = self.plan.clone();
        plan.ppm_max = 0;
        if self.plan.ppm_max > 0 {
            self.first_of(vec![plan]);
        }
    }

    /// Rounds times, and shortens faults as far as possible.
    fn simplify(&mut self) {
        for number in 0..self.plan.schedule.len() {
            for unit in [SECOND, 100 * MILLI, MILLI] {
                let mut plan = self.plan.clone();
                let timed = &mut plan.schedule[number];
                timed.at = timed.at / unit * unit;
                timed.lasts = timed.lasts.map(|lasts| (lasts / unit * unit).max(unit));
                if plan.schedule[number] == self.plan.schedule[number]
                    || self.is_over()
                    || self.first_of(vec![plan]).is_some()
                {
                    break;
                }
            }
        }
        self.plan.schedule.sort_by_key(|timed| timed.at);
    }

    /// Takes the first candidate that fails in the same way.
    fn first_of(&mut self, candidates: Vec<Plan>) -> Option<usize> {
        for (round, batch) in candidates.chunks(self.workers).enumerate() {
            if self.is_over() {
                return None;
            }
            let found = self.run_batch(batch).into_iter().enumerate();
            if let Some((which, finding)) = found.filter_map(|(n, f)| Some((n, f?))).next() {
                (self.plan, self.finding) = (batch[which].clone(), finding);
                self.cut_here();
                return Some(round * self.workers + which);
            }
        }
        None
    }

    /// Applies each change that fails in the same way, one after the other.
    fn all_of(&mut self, candidates: Vec<Plan>, merge: impl Fn(&mut Plan, &Plan)) {
        for candidate in candidates {
            let mut plan = self.plan.clone();
            merge(&mut plan, &candidate);
            self.first_of(vec![plan]);
        }
    }

    /// Ends the plan soon after the failure. A failure at the end of the run may be about something that did not become
    /// true in time, so such a plan keeps its end. So does a plan with a panic, whose time is unknown.
    fn cut_here(&mut self) {
        if self.finding.at > 0
            && self.finding.at + MILLI < self.plan.horizon
            && self.plan.heal_at.is_none()
        {
            self.plan.horizon = self.finding.at + MILLI;
        }
    }

    /// For each plan, the finding that breaks the same rule as the original one.
    fn run_batch(&mut self, batch: &[Plan]) -> Vec<Option<Finding>> {
        self.runs += batch.len() as u64;
        let rule = self.finding.rule;
        let all = self.fails;
        let fails = |plan: &Plan| all(plan).into_iter().find(|finding| finding.rule == rule);
        std::thread::scope(|scope| {
            let runs: Vec<_> = batch.iter().map(|plan| scope.spawn(move || fails(plan))).collect();
            runs.into_iter().map(|run| run.join().unwrap_or(None)).collect()
        })
    }
}

/// Reduces a fault to this number of boards. Returns false if nothing is left of it.
fn fits(fault: &mut Fault, boards: BoardIndex) -> bool {
    let known = |board: &BoardIndex| *board < boards;
    match fault {
        Fault::Partition { groups } => {
            groups.iter_mut().for_each(|group| group.retain(known));
            groups.retain(|group| !group.is_empty());
            !groups.is_empty()
        }
        Fault::OneWayCut { from, to } => {
            from.retain(known);
            to.retain(known);
            !from.is_empty() && !to.is_empty()
        }
        fault => fault.boards().iter().all(known),
    }
}

/// The size of a plan, which shrinking minimizes.
fn size(plan: &Plan) -> (usize, usize, usize, u32, Nanos) {
    let noise = u32::from(plan.loss_percent > 0) + u32::from(plan.ppm_max > 0);
    let uneven: Nanos = plan.schedule.iter().map(uneven).sum();
    (plan.schedule.len(), present(plan).len(), plan.services.len(), noise, uneven)
}

/// The boards that take part.
pub fn present(plan: &Plan) -> BTreeSet<BoardIndex> {
    let joins = |board: &BoardIndex| plan.schedule.iter().any(|timed| timed.fault.brings(*board));
    (0..plan.boards).filter(|board| !plan.late.contains(board) || joins(board)).collect()
}

/// A penalty for times of a fault that are not round numbers.
fn uneven(timed: &Timed) -> Nanos {
    let of = |time: Nanos| {
        Nanos::from(!time.is_multiple_of(SECOND)) + Nanos::from(!time.is_multiple_of(100 * MILLI))
    };
    of(timed.at) + timed.lasts.map_or(0, of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expect::Expect;

    #[test]
    fn the_earliest_failure_is_shrunk() {
        let mut plan = Plan::calm(1, 3, 40 * SECOND);
        // The later failure is listed first.
        let left = |node| Expect::Left { node };
        plan.expects =
            vec![(30 * SECOND, left(1)), (20 * SECOND, left(2)), (10 * SECOND, Expect::AllUp)];
        let crash = Fault::Crash { node: 1 };
        plan.schedule.push(Timed { at: SECOND, cue: None, lasts: Some(SECOND), fault: crash });
        let shrunk = shrink(&plan, Duration::from_secs(60)).expect("nobody has left");
        assert!(shrunk.minimal);
        assert_eq!(shrunk.plan.expects, [(20 * SECOND, left(2))]);
        assert!(shrunk.plan.schedule.is_empty());
    }
}
