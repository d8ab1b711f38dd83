//! The differences between two states of the mesh, as lines of the history.
//!
//! The first state after a start of the agent is only recorded: what happened while this board was off is not reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::findings::BoardFinding;
use hedgerow_core::interface::reason::{Reason, ServiceReason};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::{Instance, Update};
use hedgerow_core::state::scales::{Decision, ScaleAction, ScaleRecord};
use hedgerow_core::state::table::{CheckpointId, Row};
use hedgerow_core::words;

use crate::agent::EventLine;
use crate::agent::problems::Examined;
use crate::runtime::drills::ONLY_NEEDS_NETWORK;

/// On a tight disk, the history gives way all the time. So an instance gets that event at most at this interval.
const SHORTER_HISTORY_INTERVAL: Duration = Duration::from_secs(3600);

/// The last state that was seen.
#[derive(Default, Debug)]
pub(super) struct Changes {
    /// Whether this board runs for the first time.
    is_first_start: bool,
    placed: Option<Placed>,
    /// Each finding with the name of its board.
    findings: Vec<(String, BoardFinding)>,
    conditions: BTreeMap<String, Condition>,
    /// The state of each rollout, by package, channel, architecture and version.
    rollouts: Option<BTreeMap<String, String>>,
    /// Whether each service that was ordered everywhere runs.
    orders: BTreeMap<String, bool>,
}

/// The placement table, with the names of boards.
#[derive(Default, Debug)]
pub(super) struct Placed {
    /// Whether this board is the master that announced the table.
    is_own: bool,
    rows: BTreeMap<String, (Row, String)>,
    /// The follower of each instance that has one.
    followers: BTreeMap<String, String>,
    drained: BTreeSet<String>,
    /// The last decision about each service that scales.
    decisions: BTreeMap<String, Decision>,
}

/// The last reported health of an instance.
#[derive(Default, Debug)]
struct Condition {
    is_failing: bool,
    /// The time of the last drill that failed.
    failed_drill: u64,
    is_reverted: bool,
    history_shortened_at: Option<Instant>,
}

impl Placed {
    /// None until a master has sent a table.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let newest = node.directory().newest()?;
        let table = &newest.table;
        let named =
            |row: &Row| (row.instance().to_string(), (row.clone(), node.name_of(&row.active)));
        let decision = |it: &ScaleRecord| Some((it.service.to_string(), it.last.clone()?));
        let follower = |row: &Row| {
            Some((row.instance().to_string(), node.name_of(&node.reported_follower(row)?)))
        };
        Some(Self {
            is_own: newest.master == node.id(),
            rows: table.rows.iter().map(named).collect(),
            followers: table.rows.iter().filter_map(follower).collect(),
            drained: table.drained.iter().map(|board| node.name_of(board)).collect(),
            decisions: table.scales.iter().filter_map(decision).collect(),
        })
    }
}

impl Changes {
    pub(super) fn new(is_first_start: bool) -> Self {
        Self { is_first_start, ..Self::default() }
    }

    /// Reports the findings about boards that have begun or ended. Those at the start of the agent count as new.
    pub(super) fn of_boards(
        &mut self,
        now: Vec<(String, BoardFinding)>,
        events: &mut Vec<EventLine>,
    ) {
        let has = |all: &[(String, BoardFinding)], one: &BoardFinding| {
            all.iter().any(|(_, it)| (it.node, it.code) == (one.node, one.code))
        };
        // The notice of a recovery also ends when the board dies or falls sick again.
        let is_over = |it: &BoardFinding| it.code != "board-recovering" && !has(&now, it);
        for (name, it) in self.findings.iter().filter(|(_, it)| is_over(it)) {
            let text = format!("{name}: `{}` is over", it.code);
            events.push(EventLine::now(
                "cleared",
                text,
                &[("name", name.as_str()), ("code", it.code)],
            ));
        }
        for (name, it) in now.iter().filter(|(_, it)| !has(&self.findings, it)) {
            let text = format!("{name}: {}", it.text);
            if it.is_problem {
                tracing::warn!("{text}");
            }
            events.push(EventLine::now(it.code, text, &[("name", name.as_str())]));
        }
        self.findings = now;
    }

    /// Reports orders, takeovers and moves. Returns the instances that have a new version.
    pub(super) fn of_table(
        &mut self,
        now: Placed,
        events: &mut Vec<EventLine>,
    ) -> BTreeSet<String> {
        let mut replaced = BTreeSet::new();
        // The first table that a board sees produces no events, except in a new mesh: its first order can precede this
        // poll.
        if self.is_first_start && now.is_own {
            self.placed.get_or_insert_default();
        }
        if let Some(before) = &self.placed {
            for (boards, others, kind) in [
                (&now.drained, &before.drained, "drained"),
                (&before.drained, &now.drained, "undrained"),
            ] {
                let emit = |it| EventLine::now(kind, format!("{it} is {kind}"), &[("name", it)]);
                events.extend(boards.difference(others).map(String::as_str).map(emit));
            }
            let is_new =
                |(name, it): &(&String, &Decision)| before.decisions.get(*name) != Some(it);
            events.extend(now.decisions.iter().filter(is_new).map(|(name, it)| decided(name, it)));
            for (name, new) in &now.rows {
                let old = before.rows.get(name);
                events.extend(row_changes(name, old, new));
                if old.is_some_and(|(old, _)| old.spec != new.0.spec) {
                    replaced.insert(name.clone());
                }
            }
            events.extend(new_followers(before, &now));
            let gone = before.rows.keys().filter(|name| !now.rows.contains_key(*name));
            events.extend(gone.map(|name| {
                EventLine::now("removed", format!("{name} was removed"), &[("instance", name)])
            }));
        }
        self.placed = Some(now);
        replaced
    }

    /// Reports failures, and their end. `is_failing` stays true between two failures that follow each other closely.
    pub(super) fn of_instance(
        &mut self,
        it: &Examined,
        is_failing: bool,
        events: &mut Vec<EventLine>,
    ) {
        let (view, name) = (&it.view, &it.view.instance);
        let known = self.conditions.entry(name.clone()).or_default();
        let mut emit = |kind, board: &str, text| {
            events.push(EventLine::now(kind, text, &[("instance", name), ("board", board)]));
        };
        match (std::mem::replace(&mut known.is_failing, is_failing), is_failing) {
            (false, true) => {
                let how = match &it.reason {
                    Reason::Service(
                        ServiceReason::StartsAgain { exit: how, .. }
                        | ServiceReason::ContainersFail { failing: how, .. },
                    ) => how,
                    _ => &view.why,
                };
                let place = if view.is_everywhere() { "this board" } else { &view.active };
                emit("failing", &view.active, format!("{name} fails on {place}: {how}"));
            }
            (true, false)
                if matches!(view.service_state(), ServiceState::Running | ServiceState::Idle) =>
            {
                emit("recovered", &view.active, format!("{name} works again"));
            }
            _ => {}
        }
        if let Some(drill) = view.drill.as_ref().filter(|it| !it.fault.is_empty())
            && !drill.fault.starts_with(ONLY_NEEDS_NETWORK)
            && std::mem::replace(&mut known.failed_drill, drill.at) != drill.at
        {
            let standby = view.standby.as_deref().unwrap_or_default();
            let result = if drill.has_failed() { "failed its drill" } else { "was not tested" };
            let text = format!("the copy of {name} on {standby} {result}: {}", drill.fault);
            emit("drill-failed", standby, text);
        }
        let is_reverted = matches!(view.update, Some(Update::Reverted(_)));
        if !std::mem::replace(&mut known.is_reverted, is_reverted)
            && let Some(Update::Reverted(why)) = &view.update
        {
            emit("reverted", &view.active, format!("the update of {name} was rolled back: {why}"));
        }
    }

    /// Reports the instances whose history on this board has given way.
    pub(super) fn of_histories(&mut self, shortened: &[Instance], events: &mut Vec<EventLine>) {
        for name in shortened.iter().map(ToString::to_string) {
            let reported_at =
                &mut self.conditions.entry(name.clone()).or_default().history_shortened_at;
            if reported_at.is_some_and(|at| at.elapsed() < SHORTER_HISTORY_INTERVAL) {
                continue;
            }

            *reported_at = Some(Instant::now());
            let text = format!(
                "the history of {name} on this board is now shorter, because the disk lacks space"
            );
            tracing::warn!("{text}");
            events.push(EventLine::now("history-shortened", text, &[("instance", &name)]));
        }
    }

    /// Forgets the instances that are gone.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.conditions.retain(|name, _| exists(name));
    }

    /// Reports the steps of rollouts, and the orders for services that run everywhere.
    pub(super) fn of_updates(
        &mut self,
        status: &hedgerow_updates::Status,
        events: &mut Vec<EventLine>,
    ) {
        let mut rollouts = BTreeMap::new();
        for it in &status.releases {
            let (release, state) = (&it.release, &it.state);
            let (name, version) = (&release.name, release.version);
            let key = format!("{name} {} {} {version}", release.channel, release.arch);
            if self.rollouts.as_ref().is_some_and(|before| before.get(&key) != Some(state)) {
                let why = if it.why.is_empty() { String::new() } else { format!(": {}", it.why) };
                let text = format!("the rollout of {name} {version} is {state}{why}");
                events.push(EventLine::now(
                    "rollout",
                    text,
                    &[("package", name), ("state", state)],
                ));
            }
            rollouts.insert(key, state.clone());
        }
        for (name, runs) in &status.decrees {
            if self.rollouts.is_some() && self.orders.get(name) != Some(runs) {
                let kind = if *runs { "ordered" } else { "stopped" };
                let text = format!("{name} was {kind} on every board");
                events.push(EventLine::now(kind, text, &[("instance", name)]));
            }
        }
        (self.rollouts, self.orders) = (Some(rollouts), status.decrees.clone());
    }
}

/// An event for each board that has become the follower of an instance.
fn new_followers(before: &Placed, now: &Placed) -> Vec<EventLine> {
    let mut events = Vec::new();
    for (name, board) in &now.followers {
        if before.followers.get(name) != Some(board) {
            let text = format!("{board} is now the follower of {name}, and gets its third copy");
            let fields = [("instance", name.as_str()), ("board", board.as_str())];
            events.push(EventLine::now("follower-is", text, &fields));
        }
    }
    events
}

/// What an order or a takeover has done to one row. Each row comes with the name of its active.
fn row_changes(name: &str, old: Option<&(Row, String)>, new: &(Row, String)) -> Vec<EventLine> {
    let (row, board) = new;
    let event = |kind, text| EventLine::now(kind, text, &[("instance", name), ("board", board)]);
    let Some((old, from)) = old else {
        return vec![event("ordered", format!("{name} was deployed, and placed on {board}"))];
    };
    let mut events = Vec::new();
    if row.spec != old.spec {
        events.push(event("changed", format!("{name} was deployed in another version")));
    }
    match (old.retiring, row.retiring) {
        (false, true) if !row.removing => {
            events.push(event("stopped", format!("{name} was stopped")))
        }
        (true, false) => events.push(event("resumed", format!("{name} was started again"))),
        _ => {}
    }
    let is_restore = row.previous == Epoch::default() && !row.is_first();
    if row.active != old.active {
        let (kind, text) = match row.released || row.previous == Epoch::default() {
            true => ("moved", format!("{name} moved from {from} to {board}")),
            false => ("taken-over", format!("{board} took over {name} from {from}")),
        };
        let fields = [("instance", name), ("board", board), ("from", from)];
        events.push(EventLine::now(kind, text, &fields));
    }
    if row.epoch != old.epoch && is_restore {
        events.push(event("restored", restored(name, row.base)));
    }
    events
}

/// A state from elsewhere gets a random name, which would tell the operator nothing.
fn restored(name: &str, base: CheckpointId) -> String {
    match base.is_given() {
        true => format!("{name} went back to a snapshot from a backup, an update or another board"),
        false => format!("{name} began again from its snapshot {}.{}", base.epoch.0, base.seq),
    }
}

fn decided(service: &str, decision: &Decision) -> EventLine {
    let kind = match decision.deed {
        ScaleAction::Resizes(..) => "scaled",
        ScaleAction::Waits(..) | ScaleAction::Keeps(_) | ScaleAction::Fails => "not-scaled",
        _ => "scaling",
    };
    let policy = words::plain::clean(&decision.policy);
    let fields = [("instance", service), ("policy", &*policy)];
    let mut line = EventLine::now(kind, words::decision(service, decision), &fields);
    if let ScaleAction::Resizes(from, to) = decision.deed {
        line.fields.extend([("before".to_owned(), from.into()), ("count".to_owned(), to.into())]);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_shows_no_random_name() {
        let text = |epoch| restored("db", CheckpointId { epoch: Epoch(epoch), seq: 77 });
        assert!(text(5).ends_with("5.77") && !text(0).contains("77"));
    }

    #[test]
    fn a_recovery_that_is_no_longer_shown_is_not_reported_as_over() {
        let node = hedgerow_core::base::id::Keypair::from_seed(&[1; 32]).public();
        let finding = BoardFinding::notice("board-recovering", node, String::new());
        let (mut changes, mut events) = (Changes::new(false), Vec::new());
        changes.of_boards(vec![("pi".to_owned(), finding)], &mut events);
        changes.of_boards(Vec::new(), &mut events);
        assert_eq!(events.len(), 1);
    }
}
