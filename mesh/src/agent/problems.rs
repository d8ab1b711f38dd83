//! What is wrong with the mesh, as one board sees it: the list behind `status` and `status --check`.
//!
//! A *problem* needs an operator. A *notice* needs no action: the condition was ordered, or should end by itself.
//! Faults with one cause are one entry, so the services that a dead board leaves without a standby appear in the entry
//! of that board.
//!
//! This module is a pure function of the [`Facts`]. The codes are listed in docs/reference/status.md.

mod absence;
mod services;
mod size;
#[cfg(test)]
mod tests;
mod thresholds;

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::findings::BoardFinding;
use hedgerow_core::interface::io::{InstanceView, NodeView, StatusView, ViewState};
use hedgerow_core::interface::reason::{BoardReason, MasterReason, Reason, ViewReason};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::state::power::PowerPhase;
use hedgerow_core::wire::hello::Refusal;
use hedgerow_core::words::shell::quote;
use hedgerow_core::words::{Explain as _, Terms};
use serde::{Deserialize, Serialize};

pub(super) use self::services::{Record, awaits_lease, is_in_transition};
pub(super) use self::thresholds::{Gauges, LastCopy};
pub use self::thresholds::{Threshold, Thresholds};

/// The code of the remark with the command that undoes an update. It is no entry of its own.
pub(super) const UNDO: &str = "undo";

/// A problem or a notice. `code` and `subject` together are its stable identifier.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MeshProblem {
    /// The kind, for programs, kebab-case. Later versions add codes.
    pub code: String,
    /// The name of the affected board, service, package or mesh.
    pub subject: String,
    /// What is wrong, for people. It follows the subject and a colon.
    pub text: String,
    /// What to do, for people. Empty if `text` says it, or if there is nothing to do.
    #[serde(default)]
    pub next: String,
    /// The affected instances.
    #[serde(default)]
    pub instances: Vec<String>,
    /// The other board that has reported the problem. None: the answering board has found the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub board: Option<String>,
}

/// A problem or notice about this board or an instance. The agent finds it, and the core's node does not know it.
#[derive(Clone, Debug)]
pub(super) struct Remark {
    pub(super) code: &'static str,
    pub(super) is_problem: bool,
    pub(super) text: String,
}

/// An instance, with the structured reasons for its status message.
#[derive(Clone, Debug)]
pub(super) struct Examined {
    pub(super) view: InstanceView,
    pub(super) reason: Reason,
    pub(super) remarks: Vec<Remark>,
}

/// The inputs from which the problems are computed.
pub(super) struct Facts<'a> {
    pub(super) status: &'a StatusView<Reason>,
    pub(super) instances: &'a [Examined],
    pub(super) drained: &'a [NodeId],
    /// The recent history of each instance.
    pub(super) records: &'a BTreeMap<String, Record>,
    /// What the node knows about all boards.
    pub(super) findings: &'a [BoardFinding],
    /// The faults of this board.
    pub(super) own: &'a [Remark],
    /// The thresholds that are exceeded on this board.
    pub(super) exceeded: &'a [MeshProblem],
    /// The packages whose rollout has halted, and why.
    pub(super) halted: &'a BTreeMap<String, String>,
    pub(super) terms: &'a Terms,
}

/// The result. The entries about the mesh come first, then those about boards, services and updates.
#[derive(Default, Debug)]
pub(super) struct Diagnosis {
    pub(super) problems: Vec<MeshProblem>,
    pub(super) notices: Vec<MeshProblem>,
}

impl MeshProblem {
    /// An entry without advice and without instances.
    pub fn new(code: &str, subject: &str, text: impl ToString) -> Self {
        let (code, subject, text) = (code.to_owned(), subject.to_owned(), text.to_string());
        Self { code, subject, text, next: String::new(), instances: Vec::new(), board: None }
    }

    fn with_next(self, next: String) -> Self {
        Self { next, ..self }
    }

    /// Names the instances that miss the board of this entry.
    fn with_impact(mut self, impact: Option<&Impact>) -> Self {
        let Some(Impact { down, unprotected, .. }) = impact else { return self };
        for (instances, what) in [(down, "not running"), (unprotected, "without a standby")] {
            if !instances.is_empty() {
                self.text = format!("{}; {what}: {}", self.text, short_list(instances));
                self.instances.extend_from_slice(instances);
            }
        }
        self
    }
}

impl Remark {
    pub(super) fn problem(code: &'static str, text: impl Into<String>) -> Self {
        Self { code, is_problem: true, text: text.into() }
    }

    pub(super) fn notice(code: &'static str, text: impl Into<String>) -> Self {
        Self { code, is_problem: false, text: text.into() }
    }
}

impl Diagnosis {
    /// Moves each [`UNDO`] remark into the advice for its failing service, which alerts carry too.
    fn attach_undo(&mut self) {
        for undo in self.notices.extract_if(.., |it| it.code == UNDO) {
            let fails =
                |it: &&mut MeshProblem| it.code == "service-failing" && it.subject == undo.subject;
            if let Some(problem) =
                self.problems.iter_mut().find(fails).filter(|it| !it.text.contains(&undo.text))
            {
                problem.next = format!("{}; {}", problem.next, undo.text);
            }
        }
    }

    /// Adds an entry, or its instances to the entry with the same code and subject.
    pub(super) fn add(&mut self, is_problem: bool, new: MeshProblem) {
        let list = if is_problem { &mut self.problems } else { &mut self.notices };
        match list.iter_mut().find(|it| it.code == new.code && it.subject == new.subject) {
            Some(known) => {
                // The text may name a board or a cause that the other instances do not have.
                if let Some(first) = known.instances.first()
                    && new.instances.iter().any(|it| !known.instances.contains(it))
                    && known.text != new.text
                    && !known.text.starts_with("for example ")
                {
                    known.text = format!("for example {first}: {}", known.text);
                }
                known.instances.extend(new.instances);
                known.instances.dedup();
            }
            None => list.push(new),
        }
    }
}

impl Facts<'_> {
    pub(super) fn diagnose(&self) -> Diagnosis {
        let mut diagnosis = Diagnosis::default();
        // A clone knows nothing about the mesh, so any other advice would be wrong.
        if let Some(it) = self.findings.iter().find(|it| it.code == "is-clone") {
            let entry = MeshProblem::new(it.code, &self.status.name, &it.text);
            diagnosis.add(true, entry.with_next(it.next.clone()));
            return diagnosis;
        }
        let (services, impact) = self.services();
        let is_cut_off = self.is_cut_off();
        self.view(&mut diagnosis);
        if !is_cut_off {
            self.missing_master(&impact.without_master, &mut diagnosis);
        } else if diagnosis.problems.is_empty() {
            // Otherwise the view has the cause, such as a refusal.
            self.cut_off(&impact, &mut diagnosis);
        }
        for board in &self.status.nodes {
            let impact = impact.by_board.get(&board.node);
            if board.me || !is_cut_off {
                self.board(board, impact, &mut diagnosis);
            }
            for it in self.findings.iter().filter(|it| it.node == board.node) {
                let entry = MeshProblem::new(it.code, &self.name_of(board), &it.text)
                    .with_impact(impact.filter(|_| it.code == BoardFinding::REBOOTING));
                diagnosis.add(it.is_problem, entry.with_next(it.next.clone()));
            }
        }
        for Remark { code, is_problem, text } in self.own {
            diagnosis.add(*is_problem, MeshProblem::new(code, &self.status.name, text));
        }
        diagnosis.problems.extend(services.problems);
        self.exceeded.iter().for_each(|it| diagnosis.add(true, it.clone()));
        for (package, why) in self.halted {
            let problem = MeshProblem::new("update-halted", package, why);
            diagnosis.add(true, problem.with_next(self.command("update status")));
        }
        self.survival(&mut diagnosis);
        diagnosis.notices.extend(services.notices);
        diagnosis.attach_undo();
        if self.status.outdated != Reason::Nothing {
            diagnosis.add(false, self.about_mesh("outdated", &self.status.outdated));
        }
        self.size(&mut diagnosis);
        diagnosis
    }

    /// Adds the entry about this board's view of the mesh, for example that the board is isolated.
    fn view(&self, diagnosis: &mut Diagnosis) {
        let Reason::View(reason) = &self.status.view_why else { return };
        let (code, is_problem) = match reason {
            ViewReason::WaitsForDisk | ViewReason::NobodyAnswers => ("not-joined", true),
            ViewReason::Halted(_) | ViewReason::Left => ("halted", true),
            ViewReason::RefusedBy(_, Refusal::DuplicateKey)
            | ViewReason::Refuses(_, Refusal::DuplicateKey) => ("duplicate-key", true),
            // Any non-member can cause a refusal. A member that is refused appears as a board that is down.
            ViewReason::RefusedBy(..) | ViewReason::Refuses(..) => {
                ("refused", self.status.view != ViewState::Whole)
            }
            ViewReason::Isolated { .. } if self.is_cut_off() => return,
            ViewReason::AllGone
                if self.status.nodes.iter().any(|it| self.is_rebooting(&it.node)) =>
            {
                return;
            }
            ViewReason::Isolated { .. } => ("isolated", true),
            ViewReason::Doubts(_) => ("unsigned-table", true),
            ViewReason::NobodyJoined | ViewReason::AllGone => ("alone", false),
        };
        let text = reason.in_terms(self.terms);
        diagnosis.add(is_problem, MeshProblem::new(code, &self.status.name, text));
    }

    /// The entry for a missing master, or for a master without a quorum.
    fn no_master(&self) -> Option<MeshProblem> {
        const CODE: &str = "no-master";
        let Some(master) = &self.status.master else {
            return match (self.status.view, &self.status.waits_for) {
                (ViewState::Starting | ViewState::Joining, _) => None,
                (_, Reason::Nothing) => {
                    let text = "no master has told this board yet what runs";
                    let problem = MeshProblem::new(CODE, &self.status.mesh_name, text);
                    Some(problem.with_next("try again in a few seconds".to_owned()))
                }
                (_, why) => Some(self.about_mesh(CODE, why)),
            };
        };
        let is_stuck = matches!(master.why, Reason::Master(MasterReason::TooFewVoters { .. }));
        is_stuck.then(|| self.about_mesh(CODE, &master.why))
    }

    fn board(&self, board: &NodeView<Reason>, impact: Option<&Impact>, diagnosis: &mut Diagnosis) {
        let Reason::Board(reason) = &board.why else { return };
        let name = self.name_of(board);
        let code = match reason {
            BoardReason::Down(seconds) => return self.down(board, *seconds, impact, diagnosis),
            BoardReason::Resting(_)
                if self.is_rebooting(&board.node) && self.drained.contains(&board.node) =>
            {
                return diagnosis.add(false, MeshProblem::new("drained", &name, "drained"));
            }
            BoardReason::Left(_) | BoardReason::Revoked | BoardReason::Resting(_) => return,
            // `Facts::own` has a more detailed message for this board.
            BoardReason::Volatile if board.me => return,
            BoardReason::Volatile => "volatile",
            BoardReason::Stalled { .. } => "stalled",
            BoardReason::Suspected(_) => "suspect",
            BoardReason::Leaving => "leaving",
            BoardReason::Drained
            | BoardReason::StillDecides
            | BoardReason::DrainedLikeAll { .. }
            | BoardReason::Draining { .. } => "drained",
        };
        diagnosis.add(false, MeshProblem::new(code, &name, reason.in_terms(self.terms)));
    }

    fn down(
        &self,
        board: &NodeView<Reason>,
        seconds: u64,
        impact: Option<&Impact>,
        diagnosis: &mut Diagnosis,
    ) {
        let name = self.name_of(board);
        // Operators drain a board in order to switch it off.
        if self.drained.contains(&board.node) && impact.is_none() {
            return diagnosis.add(false, MeshProblem::new("drained", &name, "drained, and off"));
        }
        let (time, me) = (duration_text(seconds), &self.status.name);
        let (text, check) = match self.reaches_nobody() {
            true => (
                format!("down for {time}, or {me} is cut off: it reaches no other board"),
                "the power and network of both boards",
            ),
            false => (format!("down for {time}"), "its power and network"),
        };
        let text =
            if name == board.name { text } else { format!("{text} (it is named {})", board.name) };
        let mut problem = MeshProblem::new("board-down", &name, text).with_impact(impact);
        if let Some(master) =
            self.status.master.as_ref().filter(|it| it.voters.contains(&board.name))
            && matches!(master.why, Reason::Master(MasterReason::OneLossFromStop { .. }))
        {
            problem.text.push_str("; if one more voter fails, nothing can be changed");
        }
        if let Some([voter]) = self.status.master.as_ref().map(|it| &it.voters[..])
            && self.is_witness(&board.node)
        {
            problem.text = format!("{}; if {voter} crashes, no board takes over", problem.text);
        }
        if let Some(power) = board.power.as_ref().filter(|it| it.phase != PowerPhase::Awake) {
            problem.text = format!("{}; it {}", problem.text, power.why);
        }
        let forget = self.command(&format!("forget {}", quote(&name)));
        let is_lost = board.power.as_ref().is_some_and(|it| it.phase == PowerPhase::Lost);
        let wake_hint = match is_lost {
            true => format!(", and try {}", self.command(&format!("power {} wake", quote(&name)))),
            false => String::new(),
        };
        // A board that has the newest data of a service cannot be forgotten yet.
        let remedy = match impact.and_then(|it| it.recovery.as_ref()) {
            Some(arguments) => format!(
                "{} names the age of an older copy, and continues with it when you add --force",
                self.command(&format!("recover {arguments}"))
            ),
            None => forget,
        };
        let next = format!("check {check}{wake_hint}. If it is gone permanently: {remedy}");
        diagnosis.add(true, problem.with_next(next));
    }

    /// Reports a lack of spare capacity. Other risks of a board failure have their own entries, or follow from the number
    /// of boards.
    fn survival(&self, diagnosis: &mut Diagnosis) {
        let Reason::Survival(survival) = &self.status.survives_why else { return };
        let lacks_boards = self.status.down > 0 || !self.drained.is_empty();
        if survival.lacks_capacity() {
            let entry = self.about_mesh("no-capacity", &self.status.survives_why);
            let next = "add a board, or stop a service".to_owned();
            diagnosis.add(!lacks_boards, entry.with_next(next));
        }
    }

    fn about_mesh(&self, code: &str, why: &Reason) -> MeshProblem {
        MeshProblem::new(code, &self.status.mesh_name, why.in_terms(self.terms))
    }

    fn command(&self, words: &str) -> String {
        format!("`{} {words}`", self.terms.hedgerow)
    }

    /// The name of a board, or the prefix of its id if another board has that name. Commands take both.
    fn name_of(&self, board: &NodeView<Reason>) -> String {
        let same_name = self.status.nodes.iter().filter(|it| it.name == board.name);
        match same_name.filter(|it| it.board_state() != BoardState::Left).count() {
            0 | 1 => board.name.clone(),
            _ => board.node.short(),
        }
    }
}

/// The effect of one board's failure on services.
#[derive(Default, Debug)]
struct Impact {
    down: Vec<String>,
    unprotected: Vec<String>,
    /// The arguments of `recover` for the first service in `down` of which only an older copy is up.
    recovery: Option<String>,
}

/// The first names, and the number of the others.
fn short_list(names: &[String]) -> String {
    const NAMED_MAX: usize = 3;
    match names.split_at_checked(NAMED_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

/// Formats a duration in the largest unit in which its value is at least 2.
fn duration_text(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
