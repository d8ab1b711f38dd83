//! The entries about services, and the faults of services that belong into the entry of a board or of the master.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::reason::{CommitBlocker, Reason, ServiceReason};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::exit::ExitKind;
use hedgerow_core::words::Explain as _;

use super::{Examined, Facts, Harm, MeshProblem, Remark, Verdict, span};

/// A start, a stop or a first copy that takes longer is stuck. The download of images and the longest grace period are shorter.
const UNDER_WAY_MAX: Duration = Duration::from_secs(15 * 60);
/// A commit waits for some seconds whenever the agent of the standby restarts.
const COMMIT_WAIT_SECONDS_MAX: u64 = 10;

/// The recent past of an instance.
#[derive(Clone, Default, Debug)]
pub(in crate::agent) struct Record {
    /// How long the instance has been [in transition](is_under_way).
    pub(in crate::agent) under_way: Duration,
    /// Whether it has ended repeatedly until a moment ago. It may run between two failures.
    pub(in crate::agent) keeps_failing: bool,
}

/// The instances whose fault has its cause elsewhere.
#[derive(Default, Debug)]
pub(super) struct Harms {
    pub(super) by_board: BTreeMap<NodeId, Harm>,
    pub(super) without_master: Vec<String>,
}

/// What a reason means for an operator.
#[derive(Debug)]
enum Meaning<'a> {
    Well,
    /// The condition should end by itself.
    UnderWay,
    /// The instance does not run because its board is down.
    Down,
    /// The instance has ended or fails. The text says how.
    Fails(&'a str),
    /// No standby is up.
    Unprotected,
    /// Only a master can help.
    NeedsMaster,
    Problem(&'static str),
    Notice(&'static str),
}

/// Whether the instance is between two steady states.
pub(in crate::agent) fn is_under_way(it: &Examined) -> bool {
    matches!(meaning_of(it), Meaning::UnderWay)
}

impl Facts<'_> {
    pub(super) fn services(&self) -> (Verdict, Harms) {
        let (mut verdict, mut harms) = (Verdict::default(), Harms::default());
        let has_master = self.status.master.is_some() && self.no_master().is_none();
        for it in self.instances {
            self.instance(it, has_master, &mut verdict, &mut harms);
            for Remark { code, is_wrong, text } in &it.remarks {
                verdict.add(*is_wrong, entry(code, &it.view, text));
            }
        }
        (verdict, harms)
    }

    fn instance(&self, it: &Examined, has_master: bool, verdict: &mut Verdict, harms: &mut Harms) {
        let (view, meaning) = (&it.view, meaning_of(it));
        let name = view.instance.clone();
        let is_starting = view.service_state() == ServiceState::Starting && !view.is_everywhere();
        match meaning {
            Meaning::NeedsMaster if !has_master => return harms.without_master.push(name),
            Meaning::UnderWay if !has_master && is_starting => {
                return harms.without_master.push(name);
            }
            Meaning::Fails(how) if !has_master && ExitKind::decode(how) == ExitKind::Fenced => {
                return harms.without_master.push(name);
            }
            Meaning::Down => {
                if let Some(board) = self.dead(Some(&view.active)) {
                    return harms.by_board.entry(board).or_default().down.push(name);
                }
            }
            Meaning::Unprotected => {
                // Without a master, no standby is replaced.
                if let Some(board) = self.dead_standby(view) {
                    return harms.by_board.entry(board).or_default().exposed.push(name);
                } else if !has_master {
                    return;
                }
            }
            _ => {}
        }
        self.own_fault(it, meaning, verdict);
        // Containers and jobs may fail for months, and must not hide another fault.
        if let Reason::Service(
            ServiceReason::ContainersFail { also: Some(also), .. }
            | ServiceReason::JobWentWrong { also: Some(also), .. },
        ) = &it.reason
        {
            let view = InstanceView { failing: false, ..view.clone() };
            let also = Examined { view, reason: (**also).clone().into(), remarks: Vec::new() };
            self.instance(&also, has_master, verdict, harms);
        }
    }

    /// Adds the entry for a fault that no board and no master explains.
    fn own_fault(&self, it: &Examined, meaning: Meaning<'_>, verdict: &mut Verdict) {
        let view = &it.view;
        let record = self.records.get(&view.instance).cloned().unwrap_or_default();
        let sentence = match &it.reason {
            Reason::Nothing => view.state.to_owned(),
            reason => reason.in_terms(self.terms).to_string(),
        };
        let about = |command: &str| self.command(&format!("{command} {}", view.instance));
        let failing = |how: &str| {
            let next = if ExitKind::decode(how) == ExitKind::NotStarted { "why" } else { "logs" };
            entry("service-failing", view, how).with_next(about(next))
        };
        let wrong = |code, text: &str| entry(code, view, text).with_next(about("why"));
        let (is_wrong, new) = match meaning {
            Meaning::Fails(how) => (true, failing(how)),
            _ if record.keeps_failing => (true, failing("it has ended repeatedly")),
            Meaning::Well => return,
            Meaning::UnderWay if record.under_way > UNDER_WAY_MAX => {
                let time = span(record.under_way.as_secs());
                (true, wrong("service-stuck", &format!("{sentence}, for {time}")))
            }
            Meaning::UnderWay => (false, entry("under-way", view, sentence)),
            Meaning::Unprotected if self.boards_for_services() < 2 => return,
            // Another replica serves, or an operator has taken a board away for a while.
            Meaning::Unprotected => {
                let is_wrong = self.status.survives != Some(true) && self.drained.is_empty();
                (is_wrong, wrong("unprotected", &sentence))
            }
            Meaning::Down | Meaning::NeedsMaster => (true, wrong("service-down", &sentence)),
            Meaning::Problem(code) => (true, wrong(code, &sentence)),
            Meaning::Notice(code) => (false, entry(code, view, sentence)),
        };
        verdict.add(is_wrong, new);
    }

    /// The board with this name that is down. Without a name: any such board.
    fn dead(&self, name: Option<&str>) -> Option<NodeId> {
        let mut down = self.status.nodes.iter().filter(|it| it.board_state() == BoardState::Down);
        let fits = |it: &&NodeView<Reason>| match name {
            Some(name) => it.name == name,
            None => !self.drained.contains(&it.node),
        };
        down.find(fits).map(|it| it.node)
    }

    /// The board whose death has left the instance without a standby.
    fn dead_standby(&self, view: &InstanceView) -> Option<NodeId> {
        self.dead(view.standby.as_deref()).filter(|board| !self.drained.contains(board))
    }

    fn boards_for_services(&self) -> usize {
        let present = self.status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
        present.filter(|it| !self.drained.contains(&it.node)).count()
    }
}

/// The replicas of a service share their entries.
fn entry(code: &str, view: &InstanceView, text: impl ToString) -> MeshProblem {
    let instances = vec![view.instance.clone()];
    MeshProblem { instances, ..MeshProblem::new(code, view.service(), text) }
}

fn meaning_of(it: &Examined) -> Meaning<'_> {
    let meaning = match &it.reason {
        Reason::Service(reason) => meaning(reason),
        _ if it.view.service_state() == ServiceState::Starting => Meaning::UnderWay,
        _ => Meaning::Well,
    };
    // The view takes precedence: jobs and services that run everywhere can fail although the node has no reason for them.
    match meaning {
        Meaning::Well | Meaning::UnderWay | Meaning::Unprotected | Meaning::Notice(_)
            if it.view.failing && it.view.service_state() != ServiceState::Stopped =>
        {
            Meaning::Fails(&it.view.why)
        }
        meaning => meaning,
    }
}

/// The match has no wildcard, so that each new reason needs a decision.
fn meaning(reason: &ServiceReason) -> Meaning<'_> {
    use ServiceReason as R;
    match reason {
        R::Stopped { .. } => Meaning::Well,
        // The view is marked as failing, and has the sentence.
        R::JobWentWrong { .. } => Meaning::Well,
        R::Removing(_)
        | R::Stopping
        | R::Starting
        | R::Moving
        | R::FinishesClients
        | R::Unchecked { before: None }
        | R::NoStandby
        | R::StandbyReplaced
        | R::StandbyFilling
        | R::StandbyFetching => Meaning::UnderWay,
        R::DownUndecided(_) | R::DownTakenOver(_) | R::Down(_) | R::DownWithoutData(_) => {
            Meaning::Down
        }
        R::DownUnable { .. } => Meaning::Problem("service-down"),
        R::Remembered | R::NeedsMaster => Meaning::NeedsMaster,
        R::StartsAgain { exit: how, .. }
        | R::ContainersFail { failing: how, .. }
        | R::Unchecked { before: Some(how) } => Meaning::Fails(how),
        R::StateLost(_) | R::StateMissing { .. } => Meaning::Problem("state-lost"),
        R::NotCopied { .. } => Meaning::Problem("not-copied"),
        R::CommitWaits {
            seconds: 0..COMMIT_WAIT_SECONDS_MAX,
            blocked: CommitBlocker::NotConfirmed(_),
        } => Meaning::Notice("under-way"),
        R::CommitWaits { .. } => Meaning::Problem("commits-wait"),
        R::Isolated => Meaning::Problem("service-isolated"),
        R::OperatorRevoked => Meaning::Problem("operator-revoked"),
        R::NoRoomForStandby(_) | R::StandbyAway | R::StandbyAwayNoRoom(_) => Meaning::Unprotected,
        R::StandbyUnable { .. } => Meaning::Problem("standby-unable"),
        R::AwaitsVersion => Meaning::Notice("under-way"),
        R::StandbyStuck { .. } => Meaning::Notice("standby-drained"),
        R::CopiedSeldom(_) => Meaning::Notice("copied-seldom"),
        R::OlderStatesGone => Meaning::Notice("older-states-gone"),
    }
}
