//! The expectations of scenarios. They are judged only by what boards answer, as an operator would see it.

use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::evidence::Evidence;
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
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// Every running member sees that this board left.
    Left {
        /// Which.
        node: BoardIndex,
    },
    /// These boards see each other up, and see no other board up.
    UpAmong {
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// No member has this board in its list.
    Unknown {
        /// Which.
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
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// There is exactly one master, and every running member names it.
    OneMaster,
    /// There is exactly one master, and it is one of these boards.
    MasterAmong {
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// There is no master.
    NoMaster,
    /// There is exactly one master, these boards are the voters, and the voters are not changing.
    Voters {
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// A service runs on this board alone, under the epoch of the newest table.
    RunsOn {
        /// Its name.
        service: String,
        /// Which board.
        node: BoardIndex,
    },
    /// Every running member says that clients reach a service on this board.
    FoundOn {
        /// Its name.
        service: String,
        /// Which board.
        node: BoardIndex,
    },
    /// A service runs nowhere.
    RunsNowhere {
        /// Its name.
        service: String,
    },
    /// The newest table names these boards for a service.
    Roles {
        /// Its name.
        service: String,
        /// The board that runs the service.
        active: BoardIndex,
        /// The board that takes over if the active dies. `None`: there is no standby.
        standby: Option<BoardIndex>,
        /// Whether the standby is ready to take over.
        ready: bool,
    },
    /// Exactly this many epochs of a service have been used.
    Rights {
        /// Its name.
        service: String,
        /// How many.
        count: usize,
    },
    /// Since its first start, a service was never down for longer than this.
    NeverDownFor {
        /// Its name.
        service: String,
        /// Milliseconds.
        ms: u64,
    },
    /// Since the first acknowledged commit of a service, the next one never came later than this. Its client
    /// writes all the time.
    CommitsEvery {
        /// Its name.
        service: String,
        /// Milliseconds.
        ms: u64,
    },
    /// This board keeps a state of a service.
    Keeps {
        /// Its name.
        service: String,
        /// Which board.
        node: BoardIndex,
    },
    /// Each of these boards has delivered at least this many publications of other boards.
    Told {
        /// Which.
        nodes: Vec<BoardIndex>,
        /// How many.
        #[serde(rename = "at-least")]
        at_least: u64,
    },
    /// At least this many commits of the service were acknowledged to its client.
    Commits {
        /// Its name.
        service: String,
        /// How often.
        #[serde(rename = "at-least")]
        at_least: u64,
    },
    /// The service started this many times from an older state because an operator ordered it.
    SetBack {
        /// Its name.
        service: String,
        /// How often.
        count: u64,
    },
    /// An order about the service got this answer.
    Answered {
        /// Its name.
        service: String,
        /// The code of a refusal, or `done`.
        code: String,
    },
    /// According to the newest table, exactly these boards are drained or leaving.
    Drained {
        /// Which.
        nodes: Vec<BoardIndex>,
    },
    /// This board says that it hears too few of the boards that it observes.
    Isolated {
        /// Which.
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
            Self::Down { nodes } => evidence.each("down", nodes),
            Self::Left { node } => evidence.each("left", &[*node]),
            Self::UpAmong { nodes } => evidence.up_among(nodes),
            Self::Unknown { node } => evidence.unknown(*node),
            Self::SameView => evidence.same_view(),
            Self::NoFalseDown => evidence.nobody(|blame| blame.down && blame.falsely),
            Self::NeverSuspected => evidence.nobody(|blame| blame.falsely),
            Self::NeverDown { nodes } => {
                evidence.nobody(|blame| blame.down && nodes.contains(&blame.who))
            }
            Self::OneMaster => evidence.one_master(),
            Self::MasterAmong { nodes } => {
                let master = evidence.master()?.board;
                if nodes.contains(&master) { Ok(()) } else { Err(format!("n{master} is master")) }
            }
            Self::NoMaster => {
                let first = evidence.masters.first();
                first.map_or(Ok(()), |master| Err(format!("n{} is master", master.board)))
            }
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
            Self::Keeps { service, node } => {
                let kept = &evidence.service(service)?.kept_by;
                if kept.contains(node) { Ok(()) } else { Err(format!("only {kept:?} keep it")) }
            }
            Self::Told { nodes, at_least } => evidence.have_told(nodes, *at_least),
            Self::Commits { service, at_least } => {
                let commits = evidence.service(service)?.record.commits;
                let are = if commits >= *at_least { Ok(()) } else { Err(()) };
                are.map_err(|()| format!("only {commits} commits were acknowledged"))
            }
            Self::SetBack { service, count } => {
                let was = evidence.service(service)?.record.set_back;
                if was == *count { Ok(()) } else { Err(format!("it happened {was} times")) }
            }
            Self::Answered { service, code } => {
                let heard = &evidence.service(service)?.record.answers;
                let was = if heard.contains(code) { Ok(()) } else { Err(()) };
                was.map_err(|()| format!("the answers were {heard:?}"))
            }
            Self::Drained { nodes } => {
                let mut wanted: Vec<_> =
                    nodes.iter().map(|node| evidence.ids[usize::from(*node)]).collect();
                wanted.sort_unstable();
                let are = evidence.drained.iter().map(NodeId::short).collect::<Vec<_>>();
                let is = wanted == evidence.drained;
                if is { Ok(()) } else { Err(format!("{} are drained", are.join(", "))) }
            }
            Self::Isolated { node } => {
                let view = evidence.view(*node)?;
                let is = format!("{:?}", view.view);
                if is == "Isolated" { Ok(()) } else { Err(format!("n{node} says {is}")) }
            }
        }
    }

    /// Every board that it names.
    pub fn boards(&self) -> Vec<BoardIndex> {
        match self {
            Self::Down { nodes }
            | Self::Told { nodes, .. }
            | Self::UpAmong { nodes }
            | Self::NeverDown { nodes }
            | Self::MasterAmong { nodes }
            | Self::Drained { nodes }
            | Self::Voters { nodes } => nodes.clone(),
            Self::Left { node }
            | Self::Unknown { node }
            | Self::RunsOn { node, .. }
            | Self::FoundOn { node, .. }
            | Self::Keeps { node, .. }
            | Self::Isolated { node } => {
                vec![*node]
            }
            Self::Roles { active, standby, .. } => {
                [Some(*active), *standby].into_iter().flatten().collect()
            }
            Self::RunsNowhere { .. }
            | Self::Rights { .. }
            | Self::NeverDownFor { .. }
            | Self::CommitsEvery { .. }
            | Self::Commits { .. }
            | Self::SetBack { .. }
            | Self::Answered { .. }
            | Self::AllUp
            | Self::SameView
            | Self::NoFalseDown
            | Self::NeverSuspected
            | Self::OneMaster
            | Self::NoMaster => Vec::new(),
        }
    }

    /// The service that it names.
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::RunsOn { service, .. }
            | Self::FoundOn { service, .. }
            | Self::RunsNowhere { service }
            | Self::Keeps { service, .. }
            | Self::Roles { service, .. }
            | Self::Rights { service, .. }
            | Self::NeverDownFor { service, .. }
            | Self::CommitsEvery { service, .. }
            | Self::Commits { service, .. }
            | Self::SetBack { service, .. }
            | Self::Answered { service, .. } => Some(service),
            _ => None,
        }
    }
}

fn never_down_for(evidence: &Evidence, service: &str, ms: u64) -> Result<(), String> {
    let longest = evidence.longest_gap(service)? / MILLI;
    if longest <= ms { Ok(()) } else { Err(format!("it was down for {longest} ms")) }
}

fn commits_every(evidence: &Evidence, service: &str, ms: u64) -> Result<(), String> {
    let longest = evidence.longest_pause(service)? / MILLI;
    if longest <= ms { Ok(()) } else { Err(format!("no commit was acknowledged for {longest} ms")) }
}
