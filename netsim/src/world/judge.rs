//! Asks the boards what they see: for the expectations of a scenario, and after all faults until the mesh has
//! converged.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;

use super::{World, topics};
use crate::evidence::Evidence;
use crate::expect::Expect;
use crate::queue::{BoardIndex, Due};
use crate::time::{Nanos, SECOND, Seconds};
use crate::{board, scenario};

/// The interval between two checks whether the mesh has converged.
const CHECK_INTERVAL: Nanos = 2 * SECOND;
/// This long after the faults, an operator looks for boards that cannot find the others.
const OPERATOR_CHECK_AFTER: Nanos = 20 * SECOND;
/// Boards with different views compare them every two or three seconds. This number of comparisons within
/// [`COMPARED_WITHIN`] means that the views still differ.
const COMPARED_OFTEN: usize = 3;
/// The window in which comparisons are counted.
const COMPARED_WITHIN: Nanos = 9 * SECOND;
/// The number of checks for which the mesh must stay converged.
const CHECKS_IN_A_ROW: u64 = 5;

/// Something that must be true some time after the faults.
struct Requirement {
    rule: &'static str,
    /// The time limit, ns.
    within: Nanos,
    verdict: Result<(), String>,
}

impl World {
    pub(super) fn expect(&mut self, number: u32) {
        let (by, expect) = self.plan.expects[number as usize].clone();
        let evidence = self.evidence();
        if let Err(text) = expect.judge(&evidence) {
            let entry = scenario::entry_text(by, &expect);
            self.report_violation("expectation", None, format!("expected {entry}, but {text}"));
        }
    }

    /// Reports faults whose trigger (cue) never came: then the scenario has not tested its subject.
    pub(super) fn check_cues(&mut self) {
        for number in core::mem::take(&mut self.waiting) {
            let timed = &self.plan.schedule[number as usize];
            let Some(cue) = timed.cue.as_ref().filter(|cue| !cue.is_optional) else { continue };
            let text =
                format!("the fault `{}` has timed out waiting for \"{cue}\"", timed.fault.name());
            self.report_violation("cue-comes", None, text);
        }
    }

    pub(super) fn begin_settling(&mut self) {
        self.compared.clear();
        if self.plan.settle_within.is_some() {
            self.queue.push(self.now + CHECK_INTERVAL, Due::Settle);
        }
    }

    /// Whether all faults have ended.
    pub(super) fn is_healed(&self) -> bool {
        self.plan.heal_at.is_some_and(|healed| self.now >= healed)
    }

    /// Checks whether the mesh has converged, and ends the run when it has stayed so.
    pub(super) fn settle(&mut self) {
        let (Some(healed), Some(within)) = (self.plan.heal_at, self.plan.settle_within) else {
            return;
        };
        if self.lost_quorum_by_leaving() {
            let text =
                "every voter runs or has left the mesh, but nobody can be elected".to_owned();
            return self.report_violation("who-is-needed-stays", None, text);
        }
        if self.majority_cannot_elect() {
            let text = "most voters run, but nobody can be elected".to_owned();
            return self.report_violation("who-decides-can-elect", None, text);
        }
        let evidence = self.evidence();
        if self.now - healed >= OPERATOR_CHECK_AFTER && self.settling_since.is_none() {
            let helped = self.rejoin_stranded(&evidence) || self.reconnect_islands(&evidence);
            self.settling_since = Some(if helped { self.now } else { healed });
        }
        let healed = self.settling_since.unwrap_or(healed);
        let after = self.now - healed;
        let requirements = self.requirements(&evidence, within);
        self.record_recovery_times(&requirements, after);
        if let Some(requirement) =
            requirements.iter().find(|requirement| requirement.verdict.is_err())
        {
            self.settled_after = None;
            self.unsettled = requirement.verdict.clone().err();
        } else {
            self.unsettled = None;
            let since = *self.settled_after.get_or_insert(after);
            if after - since >= CHECKS_IN_A_ROW * CHECK_INTERVAL {
                let last = self.plan.expects.iter().map(|(by, _)| *by).max().unwrap_or_default();
                self.over = last < self.now;
                if !self.over {
                    // Later expectations must be checked too, and the mesh must still be converged then.
                    self.queue.push(last + 1, Due::Settle);
                }
                return;
            }
        }
        for Requirement { rule, within, verdict } in requirements {
            if let Err(text) = verdict
                && after >= within
            {
                let text = format!("{} s after the last fault: {text}", Seconds(within));
                return self.report_violation(rule, None, text);
            }
        }
        self.queue.push(self.now + CHECK_INTERVAL, Due::Settle);
    }

    /// What must be true after the faults, each with its own time limit.
    fn requirements(&mut self, evidence: &Evidence, within: Nanos) -> [Requirement; 9] {
        self.quorum_lost = !self.can_elect();
        let exempt = self.quorum_lost;
        let or_exempt = |verdict: Result<(), String>| if exempt { Ok(()) } else { verdict };
        let requirement = |rule, within, verdict| Requirement { rule, within, verdict };
        let view = Expect::AllUp.judge(evidence).and_then(|()| Expect::SameView.judge(evidence));
        let compare = self.check_comparisons();
        let view = view.and(compare);
        let has_master = or_exempt(evidence.master().map(drop));
        let named = or_exempt(Expect::OneMaster.judge(evidence));
        let voters = or_exempt(self.check_voters(evidence));
        let serves = or_exempt(self.check_serving(evidence));
        let protected = or_exempt(self.check_protected(evidence));
        let (master_within, voters_within) = (self.plan.master_bound(), self.plan.voters_bound());
        let (serving_within, protected_within) =
            (self.plan.serving_bound(), self.plan.protected_bound());
        [
            requirement("converges-after-faults", within, view),
            requirement("a-master-reigns-again", master_within, has_master),
            requirement("all-name-the-master", within.max(master_within), named),
            requirement("three-living-voters-again", within.max(voters_within), voters),
            requirement("services-run-again", within.max(serving_within), serves),
            requirement("services-have-standbys-again", within.max(protected_within), protected),
            requirement(
                "updates-finish",
                within.max(protected_within),
                or_exempt(self.check_updates(evidence)),
            ),
            requirement(
                "survival-is-true",
                within.max(protected_within),
                or_exempt(evidence.survival_is_true()),
            ),
            requirement(topics::GAPS, within.max(topics::REPEATED_WITHIN), self.check_last_gaps()),
        ]
    }

    /// Boards with equal views compare them only once a minute with a random member. This does not apply if
    /// nobody can be elected any more. Then the newest placement table may be lost with the boards that had it, and
    /// boards that have acted on it accept no older table.
    fn check_comparisons(&mut self) -> Result<(), String> {
        let since = self.now.saturating_sub(COMPARED_WITHIN);
        self.compared.retain(|(at, ..)| *at >= since);
        let mut pairs: BTreeMap<(BoardIndex, NodeId), usize> = BTreeMap::new();
        for (_, from, to) in &self.compared {
            *pairs.entry((*from, *to)).or_default() += 1;
        }
        match pairs.into_iter().find(|(_, times)| *times >= COMPARED_OFTEN) {
            Some(((from, to), _)) if !self.quorum_lost => {
                Err(format!("n{from} compares its view with {} again and again", to.short()))
            }
            _ => Ok(()),
        }
    }

    /// Records when master, voters, services and standbys were back.
    fn record_recovery_times(&mut self, requirements: &[Requirement; 9], after: Nanos) {
        let [_, _, named, voters, serving, protected, ..] = requirements;
        let keep = |requirement: &Requirement, since: Option<Nanos>| {
            (requirement.verdict.is_ok() && !self.quorum_lost).then(|| since.unwrap_or(after))
        };
        let (master, voters) = (keep(named, self.master_after), keep(voters, self.voters_after));
        (self.master_after, self.voters_after) = (master, voters);
        self.serving_after = keep(serving, self.serving_after);
        self.protected_after = keep(protected, self.protected_after);
    }

    /// A board can be unable to find the others, because the board that let it in has lost its disk. An
    /// operator sees this in `status`, moves the board's data away and lets it join again. The same holds for
    /// an old image that has become a second master. Returns true if there was such a board.
    fn rejoin_stranded(&mut self, evidence: &Evidence) -> bool {
        let islands = evidence.islands();
        let Some(main) = islands.iter().rev().max_by_key(|island| island.len()).cloned() else {
            return false;
        };
        let mut stranded: Vec<BoardIndex> =
            islands.into_iter().filter(|island| *island != main).flatten().collect();
        stranded.extend(main.iter().filter(|board| self.decides_alone(**board)));
        for board in &stranded {
            self.cut_power(*board);
            self.lose_disk(*board);
            self.switch_on(*board);
        }
        !stranded.is_empty()
    }

    /// Two parts of the mesh cannot meet if each knows only old addresses of the other. An operator sees
    /// this, and restarts one board with a ticket that names boards of the other part. Returns true if there
    /// were such parts.
    fn reconnect_islands(&mut self, evidence: &Evidence) -> bool {
        let present: BTreeMap<String, BoardIndex> = self
            .boards
            .iter()
            .filter(|board| board.node.is_some())
            .map(|board| (board::address(board.index, board.roams).to_string(), board.index))
            .collect();
        let islands = evidence.islands_by(|from, to| {
            let Some(Some(view)) = evidence.views.get(&from) else { return false };
            let linked = view
                .nodes
                .iter()
                .any(|node| node.path == "linked" && node.node == evidence.ids[usize::from(to)]);
            let mut addresses = view.nodes.iter().flat_map(|node| &node.addresses);
            linked || addresses.any(|address| present.get(address) == Some(&to))
        });
        let Some(main) = islands.iter().rev().max_by_key(|island| island.len()).cloned() else {
            return false;
        };
        let first_of_others = islands.iter().filter(|island| **island != main).map(|it| it[0]);
        let lost: Vec<BoardIndex> = first_of_others.collect();
        for board in &lost {
            self.crash(*board, "its operator starts it again with a ticket");
            self.board(*board).led_to.clone_from(&main);
            self.switch_on(*board);
        }
        !lost.is_empty()
    }

    /// The run ends before the mesh has converged.
    pub(super) fn check_settling(&mut self) {
        if let (Some(_), Some(text)) = (self.plan.settle_within, self.unsettled.take()) {
            self.report_violation(
                "converges-after-faults",
                None,
                format!("at the end of the run: {text}"),
            );
        }
    }

    fn evidence(&mut self) -> Evidence {
        self.ask_all();
        let running = self.boards.iter().filter(|it| it.node.is_some() && !self.sleeps(it.index));
        Evidence {
            asleep: (0..self.plan.boards).filter(|it| self.sleeps(*it)).collect(),
            cycles: self.switches.cycles.clone(),
            views: running.map(|board| (board.index, board.status.clone())).collect(),
            strangers: self.plan.strangers.clone(),
            told: self.delivered.clone(),
            revoked: self.revoked(),
            ids: self.boards.iter().map(|board| board.id).collect(),
            blamed: self.blamed.clone(),
            masters: self.masters(),
            services: self.services(),
            would_fail: self.check_survival().err(),
            too_heavy: self.check_slots().err(),
            drained: self.newest_table().map_or_else(Vec::new, |table| {
                let mut all = [&table.drained[..], &table.leaving].concat();
                all.sort_unstable();
                all
            }),
            now: self.now,
        }
    }
}
