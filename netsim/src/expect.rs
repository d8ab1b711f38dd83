//! The expectations of scenarios. They are checked against the answers of boards and the real state of the simulation.

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::reason::Reason;
use serde::{Deserialize, Serialize};

use crate::evidence::{Evidence, ServiceEvidence};
use crate::queue::BoardIndex;
use crate::time::MILLI;

/// A statement that must be true at a given time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "that", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Expect {
    /// Every running member sees every running member up.
    AllUp,
    /// Every running member, except these boards, sees these boards down.
    Down {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// Every running member sees that this board left.
    Left {
        /// The board.
        node: BoardIndex,
    },
    /// These boards see each other up, and see no other board up.
    UpAmong {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// No member has this board in its list.
    Unknown {
        /// The board.
        node: BoardIndex,
    },
    /// All running members agree about every member.
    SameView,
    /// Until now, no running board was declared down.
    NoFalseDown,
    /// Until now, no running board was suspected.
    NeverSuspected,
    /// Until now, these boards were not declared down, whether they ran, were paused or were cut off.
    NeverDown {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// There is exactly one master, and every running member names it.
    OneMaster,
    /// There is exactly one master, and it is one of these boards.
    MasterAmong {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// There is no master.
    NoMaster,
    /// There is exactly one master, these boards are the voters, and the voters are not changing.
    Voters {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// A service runs on this board alone, under the epoch of the newest placement table.
    RunsOn {
        /// The name of the service.
        service: String,
        /// The board.
        node: BoardIndex,
    },
    /// Every running member says that clients reach a service on this board.
    FoundOn {
        /// The name of the service.
        service: String,
        /// The board.
        node: BoardIndex,
    },
    /// A service runs nowhere.
    RunsNowhere {
        /// The name of the service.
        service: String,
    },
    /// The newest table names these boards for a service.
    Roles {
        /// The name of the service.
        service: String,
        /// The board that runs the service.
        active: BoardIndex,
        /// The board that takes over if the active dies. `None`: there is no standby.
        standby: Option<BoardIndex>,
        /// Whether the standby is ready to take over.
        ready: bool,
    },
    /// Exactly `count` epochs of a service have been used.
    Rights {
        /// The name of the service.
        service: String,
        /// How many.
        count: usize,
    },
    /// Since its first start, a service was never down for longer than this.
    NeverDownFor {
        /// The name of the service.
        service: String,
        /// Milliseconds.
        ms: u64,
    },
    /// Since the first acknowledged commit of a service, the next one never came later than this. Its client
    /// writes all the time.
    CommitsEvery {
        /// The name of the service.
        service: String,
        /// Milliseconds.
        ms: u64,
    },
    /// Exactly `count` runs of a job have begun.
    JobRuns {
        /// The name of the service.
        service: String,
        /// The number of runs.
        count: u64,
    },
    /// An autoscaled service has switched between growing and shrinking at most `at_most` times.
    Reversals {
        /// The name of the service.
        service: String,
        /// How often.
        #[serde(rename = "at-most")]
        at_most: u64,
    },
    /// This board keeps a state of a service.
    Keeps {
        /// The name of the service.
        service: String,
        /// The board.
        node: BoardIndex,
    },
    /// Each of these boards has delivered `at_least` or more publications of other boards.
    Told {
        /// The boards.
        nodes: Vec<BoardIndex>,
        /// How many.
        #[serde(rename = "at-least")]
        at_least: u64,
    },
    /// The client of the service got `at_least` or more commits acknowledged.
    Commits {
        /// The name of the service.
        service: String,
        /// How often.
        #[serde(rename = "at-least")]
        at_least: u64,
    },
    /// The service started `count` times from an older state because an operator ordered it.
    SetBack {
        /// The name of the service.
        service: String,
        /// How often.
        count: u64,
    },
    /// An order about the service got this answer.
    Answered {
        /// The name of the service.
        service: String,
        /// The code of a refusal, or `done`.
        code: String,
    },
    /// Exactly `count` instances run.
    Running {
        /// Only those of this service.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        service: Option<String>,
        /// Only those of this version. The first one is 1.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<u32>,
        /// How many.
        count: usize,
        /// On how many different boards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        boards: Option<usize>,
    },
    /// Since the start of the run, whenever an instance of a service ended, at least `count` others ran.
    NeverFewer {
        /// The name of the service.
        service: String,
        /// How many.
        count: usize,
    },
    /// Instances of a service were asked to stop, and each of them had stopped getting new clients before.
    ClientsFinished {
        /// The name of the service.
        service: String,
    },
    /// Since the start of the run, no instance has ended on a board that had power.
    NoRestarts,
    /// Since the start of the run, no board has run more heavy instances than its 1, 2 or 4 slots. If all boards run,
    /// that would also be true after one board fails.
    HeavyWithinSlots,
    /// Every running member reports whether the mesh survives the failure of one more board, and an independent
    /// calculation agrees.
    Survives {
        /// The answer.
        is: bool,
    },
    /// According to the newest table, exactly these boards are drained or leaving.
    Drained {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// Exactly `count` boards sleep, and every running member shows them as asleep.
    Asleep {
        /// How many.
        count: usize,
        /// These boards are among the sleeping boards.
        #[serde(default)]
        nodes: Vec<BoardIndex>,
    },
    /// The board was power-cycled exactly `count` times.
    Cycled {
        /// The board.
        node: BoardIndex,
        /// How often.
        count: u32,
    },
    /// This board reports that too few of the boards that it monitors answer.
    Isolated {
        /// The board.
        node: BoardIndex,
    },
}

impl Expect {
    /// Checks the statement.
    ///
    /// # Errors
    /// A sentence that says what is different.
    pub fn judge(&self, evidence: &Evidence) -> Result<(), String> {
        match self {
            Self::AllUp => evidence.all_up(),
            Self::Down { nodes } => evidence.all_see_as("down", nodes),
            Self::Left { node } => evidence.all_see_as("left", &[*node]),
            Self::UpAmong { nodes } => evidence.up_among(nodes),
            Self::Unknown { node } => evidence.unknown(*node),
            Self::SameView => evidence.same_view(),
            Self::NoFalseDown => evidence.none_blamed(|blame| blame.down && blame.falsely),
            Self::NeverSuspected => evidence.none_blamed(|blame| blame.falsely),
            Self::NeverDown { nodes } => {
                evidence.none_blamed(|blame| blame.down && nodes.contains(&blame.who))
            }
            Self::OneMaster => evidence.one_master(),
            Self::MasterAmong { nodes } => {
                let master = evidence.master()?.board;
                if nodes.contains(&master) { Ok(()) } else { Err(format!("n{master} is master")) }
            }
            Self::NoMaster => no_master(evidence),
            Self::Voters { nodes } => evidence.voters(nodes),
            Self::RunsOn { service, node } => evidence.runs_on(service, *node),
            Self::FoundOn { service, node } => evidence.found_on(service, *node),
            Self::RunsNowhere { service } => evidence.runs_nowhere(service),
            Self::Roles { service, active, standby, ready } => {
                evidence.roles(service, *active, *standby, *ready)
            }
            Self::Rights { service, count } => {
                let used = evidence.service(service)?.record.epochs.len();
                if used == *count { Ok(()) } else { Err(format!("{used} epochs were used")) }
            }
            Self::NeverDownFor { service, ms } => never_down_for(evidence, service, *ms),
            Self::CommitsEvery { service, ms } => commits_every(evidence, service, *ms),
            Self::JobRuns { service, count } => match evidence.service(service)?.record.job_runs {
                runs if runs == *count => Ok(()),
                runs => Err(format!("{runs} runs have begun")),
            },
            Self::Reversals { service, at_most } => reversals(evidence, service, *at_most),
            Self::Keeps { service, node } => {
                let kept = &evidence.service(service)?.kept_by;
                if kept.contains(node) { Ok(()) } else { Err(format!("only {kept:?} keep it")) }
            }
            Self::Told { nodes, at_least } => evidence.have_delivered(nodes, *at_least),
            Self::Commits { service, at_least } => {
                let commits = evidence.service(service)?.record.commits;
                let found = if commits >= *at_least { Ok(()) } else { Err(()) };
                found.map_err(|()| format!("only {commits} commits were acknowledged"))
            }
            Self::SetBack { service, count } => {
                let actual = evidence.service(service)?.record.set_back;
                if actual == *count { Ok(()) } else { Err(format!("it happened {actual} times")) }
            }
            Self::Answered { service, code } => {
                let answers = &evidence.service(service)?.record.answers;
                let actual = if answers.contains(code) { Ok(()) } else { Err(()) };
                actual.map_err(|()| format!("the answers were {answers:?}"))
            }
            Self::Asleep { count, nodes } => asleep(evidence, *count, nodes),
            Self::Cycled { node, count } => cycled(evidence, *node, *count),
            Self::Drained { nodes } => drained(evidence, nodes),
            Self::Isolated { node } => isolated(evidence, *node),
            Self::Running { service, version, count, boards } => {
                running(evidence, (service.as_deref(), *version), *count, *boards)
            }
            Self::NeverFewer { service, count } => never_fewer(evidence, service, *count),
            Self::ClientsFinished { service } => clients_finished(evidence, service),
            Self::NoRestarts => no_restarts(evidence),
            Self::HeavyWithinSlots => evidence.too_heavy.clone().map_or(Ok(()), Err),
            Self::Survives { is } => survives(evidence, *is),
        }
    }

    /// Every board that the expectation names.
    pub fn boards(&self) -> Vec<BoardIndex> {
        match self {
            Self::Down { nodes }
            | Self::Told { nodes, .. }
            | Self::UpAmong { nodes }
            | Self::NeverDown { nodes }
            | Self::MasterAmong { nodes }
            | Self::Drained { nodes }
            | Self::Asleep { nodes, .. }
            | Self::Voters { nodes } => nodes.clone(),
            Self::Left { node }
            | Self::Unknown { node }
            | Self::RunsOn { node, .. }
            | Self::FoundOn { node, .. }
            | Self::Keeps { node, .. }
            | Self::Cycled { node, .. }
            | Self::Isolated { node } => {
                vec![*node]
            }
            Self::Roles { active, standby, .. } => {
                [Some(*active), *standby].into_iter().flatten().collect()
            }
            Self::RunsNowhere { .. }
            | Self::Rights { .. }
            | Self::NeverDownFor { .. }
            | Self::JobRuns { .. }
            | Self::Reversals { .. }
            | Self::CommitsEvery { .. }
            | Self::Commits { .. }
            | Self::SetBack { .. }
            | Self::Answered { .. }
            | Self::Running { .. }
            | Self::NeverFewer { .. }
            | Self::ClientsFinished { .. }
            | Self::NoRestarts
            | Self::HeavyWithinSlots
            | Self::Survives { .. }
            | Self::AllUp
            | Self::SameView
            | Self::NoFalseDown
            | Self::NeverSuspected
            | Self::OneMaster
            | Self::NoMaster => Vec::new(),
        }
    }

    /// The service that the expectation names.
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::RunsOn { service, .. }
            | Self::FoundOn { service, .. }
            | Self::RunsNowhere { service }
            | Self::Keeps { service, .. }
            | Self::Roles { service, .. }
            | Self::Rights { service, .. }
            | Self::NeverDownFor { service, .. }
            | Self::JobRuns { service, .. }
            | Self::Reversals { service, .. }
            | Self::CommitsEvery { service, .. }
            | Self::Commits { service, .. }
            | Self::SetBack { service, .. }
            | Self::NeverFewer { service, .. }
            | Self::ClientsFinished { service }
            | Self::Answered { service, .. } => Some(service),
            Self::Running { service, .. } => service.as_deref(),
            _ => None,
        }
    }
}

fn asleep(evidence: &Evidence, count: usize, among: &[BoardIndex]) -> Result<(), String> {
    let asleep = &evidence.asleep;
    if asleep.len() != count || !among.iter().all(|it| asleep.contains(it)) {
        return Err(format!("these boards sleep: {asleep:?}"));
    }
    evidence.all_see_as("asleep", asleep)
}

fn drained(evidence: &Evidence, nodes: &[BoardIndex]) -> Result<(), String> {
    let mut wanted: Vec<_> = nodes.iter().map(|node| evidence.ids[usize::from(*node)]).collect();
    wanted.sort_unstable();
    let found = evidence.drained.iter().map(NodeId::short).collect::<Vec<_>>();
    if wanted == evidence.drained {
        Ok(())
    } else {
        Err(format!("{} are drained", found.join(", ")))
    }
}

fn isolated(evidence: &Evidence, node: BoardIndex) -> Result<(), String> {
    let status = evidence.view(node)?;
    let view = format!("{:?}", status.view);
    // Each board is isolated for a moment after its start, but gives no reason for that.
    let has_reason = status.view_why != Reason::Nothing;
    if view == "Isolated" && has_reason { Ok(()) } else { Err(format!("n{node} says {view}")) }
}

/// The instances that a name means: all of a service, or one such as `web.2`. Without a name, all.
fn instances<'a>(
    evidence: &'a Evidence,
    name: Option<&'a str>,
) -> impl Iterator<Item = &'a ServiceEvidence> {
    let all = evidence.services.iter();
    all.filter(move |(own, it)| name.is_none_or(|name| *own == name || it.service == name))
        .map(|(_, it)| it)
}

fn running(
    evidence: &Evidence,
    (service, version): (Option<&str>, Option<u32>),
    count: usize,
    boards: Option<usize>,
) -> Result<(), String> {
    let has_version =
        |it: &&ServiceEvidence| version.is_none() || it.release.map(|it| it.number) == version;
    let runs = instances(evidence, service).filter(has_version).flat_map(|it| &it.runs);
    let on: Vec<BoardIndex> = runs.map(|(board, _)| *board).collect();
    let different = on.iter().collect::<BTreeSet<_>>().len();
    let is_expected = on.len() == count && boards.is_none_or(|boards| boards == different);
    if is_expected { Ok(()) } else { Err(format!("{} run, on the boards {on:?}", on.len())) }
}

fn never_fewer(evidence: &Evidence, service: &str, count: usize) -> Result<(), String> {
    let fewest = instances(evidence, Some(service)).filter_map(|it| it.record.fewest_left).min();
    fewest.filter(|it| *it < count).map_or(Ok(()), |it| Err(format!("only {it} ran at one time")))
}

fn clients_finished(evidence: &Evidence, service: &str) -> Result<(), String> {
    let records = || instances(evidence, Some(service)).map(|it| &it.record);
    if records().any(|record| record.stops_with_clients > 0) {
        return Err("an instance was asked to stop while it got new clients".to_owned());
    }
    let any = records().any(|record| record.stops_without_clients > 0);
    if any { Ok(()) } else { Err("no instance was asked to stop".to_owned()) }
}

fn no_restarts(evidence: &Evidence) -> Result<(), String> {
    let ended =
        evidence.services.iter().find_map(|(name, it)| Some((name, it.record.ended_alive?)));
    ended.map_or(Ok(()), |(name, (board, how))| Err(format!("{name} ended on n{board}: {how}")))
}

fn survives(evidence: &Evidence, expected: bool) -> Result<(), String> {
    for board in evidence.members() {
        let view = evidence.view(board)?;
        if view.survives != Some(expected) {
            return Err(format!("n{board} says {:?}: {:?}", view.survives, view.survives_why));
        }
    }
    match &evidence.would_fail {
        Some(why) if expected => Err(why.clone()),
        None if !expected => Err("it survives every death on paper".to_owned()),
        _ => Ok(()),
    }
}

fn reversals(evidence: &Evidence, service: &str, at_most: u64) -> Result<(), String> {
    let count = evidence.service(service)?.record.reversals;
    if count <= at_most { Ok(()) } else { Err(format!("its count has turned {count} times")) }
}

fn never_down_for(evidence: &Evidence, service: &str, ms: u64) -> Result<(), String> {
    let longest = evidence.longest_gap(service)? / MILLI;
    if longest <= ms { Ok(()) } else { Err(format!("it was down for {longest} ms")) }
}

fn commits_every(evidence: &Evidence, service: &str, ms: u64) -> Result<(), String> {
    let longest = evidence.longest_pause(service)? / MILLI;
    if longest <= ms { Ok(()) } else { Err(format!("no commit was acknowledged for {longest} ms")) }
}

fn cycled(evidence: &Evidence, node: BoardIndex, count: u32) -> Result<(), String> {
    match evidence.cycles.get(&node).copied().unwrap_or(0) {
        cycles if cycles == count => Ok(()),
        cycles => Err(format!("n{node} was cycled {cycles} times")),
    }
}

fn no_master(evidence: &Evidence) -> Result<(), String> {
    evidence.masters.first().map_or(Ok(()), |master| Err(format!("n{} is master", master.board)))
}
