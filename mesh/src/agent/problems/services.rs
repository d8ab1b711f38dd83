//! The entries about services, and the faults of services that belong in the entry of a board or of the master.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::capacity::{DRILL_FAILED, TOO_MANY_FAILED_DRILLS};
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::reason::{CommitBlocker, Reason, ServiceReason};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::exit::ExitKind;
use hedgerow_core::words::Explain as _;
use hedgerow_core::words::shell::quote;

use super::{Diagnosis, Examined, Facts, Impact, MeshProblem, Remark, duration_text};

/// A start, a stop or a first copy that takes longer is stuck. The download of images and the longest grace period are shorter.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// An active gets its lease within seconds, and holds it while it downloads images or restores a state.
const LEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// A commit waits for some seconds whenever the agent of the standby restarts.
const COMMIT_WAIT_SECONDS_MAX: u64 = 10;

/// The recent history of an instance.
#[derive(Clone, Default, Debug)]
pub(in crate::agent) struct Record {
    /// How long the instance has been [in transition](is_in_transition).
    pub(in crate::agent) in_transition: Duration,
    /// How long its start has [waited for a lease](awaits_lease).
    pub(in crate::agent) without_lease: Duration,
    /// Whether the instance has exited repeatedly in the recent past. It may run between two failures.
    pub(in crate::agent) keeps_failing: bool,
}

/// The instances whose fault has its cause elsewhere.
#[derive(Default, Debug)]
pub(super) struct Impacts {
    pub(super) by_board: BTreeMap<NodeId, Impact>,
    pub(super) without_master: Vec<String>,
}

/// What a reason means for an operator.
#[derive(Debug)]
enum Assessment<'a> {
    Healthy,
    /// The condition should end by itself.
    InTransition,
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
pub(in crate::agent) fn is_in_transition(it: &Examined) -> bool {
    matches!(assess(it), Assessment::InTransition)
}

/// Whether this board is to start the instance, and has no lease for that.
pub(in crate::agent) fn awaits_lease(it: &Examined) -> bool {
    matches!(it.reason, Reason::Service(ServiceReason::Starting)) && it.view.lease_ms == Some(0)
}

impl Facts<'_> {
    pub(super) fn services(&self) -> (Diagnosis, Impacts) {
        let (mut diagnosis, mut impacts) = (Diagnosis::default(), Impacts::default());
        let has_master =
            self.status.master.is_some() && self.no_master().is_none() && !self.is_cut_off();
        for it in self.instances {
            self.instance(it, has_master, &mut diagnosis, &mut impacts);
            for Remark { code, is_problem, text } in &it.remarks {
                diagnosis.add(*is_problem, entry(code, &it.view, text));
            }
        }
        (diagnosis, impacts)
    }

    fn instance(
        &self,
        it: &Examined,
        has_master: bool,
        diagnosis: &mut Diagnosis,
        impacts: &mut Impacts,
    ) {
        let (view, assessment) = (&it.view, self.assess_stopped(it).unwrap_or_else(|| assess(it)));
        let name = view.instance.clone();
        let is_starting = view.service_state() == ServiceState::Starting && !view.is_everywhere();
        if view.service_state() == ServiceState::Paused && !has_master {
            // The problem is in the entry of its cause.
            diagnosis
                .add(false, entry("under-way", view, "it is paused until it has a lease again"));
        }
        match assessment {
            Assessment::NeedsMaster if !has_master => return impacts.without_master.push(name),
            Assessment::InTransition if !has_master && is_starting => {
                return impacts.without_master.push(name);
            }
            Assessment::Fails(how) if !has_master && ExitKind::decode(how) == ExitKind::Fenced => {
                return impacts.without_master.push(name);
            }
            Assessment::Down => {
                // A reboot is only a notice, which must not hide a service that does not run.
                if let Some(board) = self.dead(Some(&view.active)) {
                    let impact = impacts.by_board.entry(board).or_default();
                    impact.recovery = impact.recovery.take().or_else(|| self.recovery(it));
                    return impact.down.push(name);
                }
            }
            Assessment::Unprotected => {
                // Without a master, no standby is replaced.
                if let Some(board) =
                    self.dead_standby(view).or_else(|| self.rebooting_standby(view))
                {
                    return impacts.by_board.entry(board).or_default().unprotected.push(name);
                } else if !has_master {
                    return;
                }
            }
            // A board that shuts down resigns as standby by reporting that it is unable.
            Assessment::Problem("standby-unable") => {
                if let Some(board) = self.rebooting_standby(view) {
                    return impacts.by_board.entry(board).or_default().unprotected.push(name);
                }
            }
            _ => {}
        }
        self.own_fault(it, assessment, diagnosis);
        // Containers and jobs may fail for months, and must not hide another fault.
        if let Reason::Service(
            ServiceReason::ContainersFail { also: Some(also), .. }
            | ServiceReason::JobWentWrong { also: Some(also), .. },
        ) = &it.reason
        {
            let view = InstanceView { failing: false, ..view.clone() };
            let also = Examined { view, reason: (**also).clone().into(), remarks: Vec::new() };
            self.instance(&also, has_master, diagnosis, impacts);
        }
    }

    /// Assesses a stopped instance whose data is on one board only. Its reason does not say whether that is wanted.
    fn assess_stopped(&self, it: &Examined) -> Option<Assessment<'static>> {
        let (Reason::Service(ServiceReason::Stopped { only_on: Some(_) }), Reason::Survival(mesh)) =
            (&it.reason, &self.status.survives_why)
        else {
            return None;
        };
        if mesh.lacks_standby(&it.view.instance) {
            return Some(Assessment::Unprotected);
        }
        it.view.standby.is_some().then_some(Assessment::Notice("under-way"))
    }

    /// Adds the entry for a fault that no board and no master explains.
    fn own_fault(&self, it: &Examined, assessment: Assessment<'_>, diagnosis: &mut Diagnosis) {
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
        let problem = |code, text: &str| entry(code, view, text).with_next(about("why"));
        let (is_problem, new) = match assessment {
            Assessment::Fails(how) => (true, failing(how)),
            _ if record.keeps_failing => (true, failing("it has failed repeatedly")),
            Assessment::Healthy => return,
            Assessment::InTransition
                if awaits_lease(it) && record.without_lease > LEASE_TIMEOUT =>
            {
                (true, self.without_lease(view, record.without_lease))
            }
            Assessment::InTransition if record.in_transition > TRANSITION_TIMEOUT => {
                let time = duration_text(record.in_transition.as_secs());
                (true, problem("service-stuck", &format!("{sentence}, for {time}")))
            }
            Assessment::InTransition => (false, entry("under-way", view, sentence)),
            Assessment::Unprotected if self.boards_for_services() < 2 => return,
            // Another replica serves, or an operator has taken a board away for a while.
            Assessment::Unprotected => {
                let is_replica = matches!(&self.status.survives_why, Reason::Survival(it) if !it.is_at_risk(&view.instance));
                let is_covered =
                    self.status.survives == Some(true) || self.status.suspect > 0 && is_replica;
                let is_problem = !is_covered && self.drained.is_empty();
                (is_problem, problem("unprotected", &sentence))
            }
            Assessment::Down | Assessment::NeedsMaster => {
                (true, problem("service-down", &sentence))
            }
            Assessment::Problem(code) => (true, problem(code, &sentence)),
            Assessment::Notice(code) => (false, entry(code, view, sentence)),
        };
        diagnosis.add(is_problem, new);
    }

    /// An active never returns to an older row. So it gets no lease from voters that have forgotten its row.
    fn without_lease(&self, view: &InstanceView, time: Duration) -> MeshProblem {
        let (me, time) = (&self.status.name, duration_text(time.as_secs()));
        let text = format!("it does not start: {me} has had no lease for {time}");
        entry("service-stuck", view, text).with_next(format!(
            "check that {me} reaches the master and the standby. If a voter came from an old image of its card: stop \
             {me}, move its data folder away, and let it join again. Keep that folder: it may have the newest data"
        ))
    }

    /// The board with this name that is down, and does not reboot. Without a name: any such board.
    fn dead(&self, name: Option<&str>) -> Option<NodeId> {
        let mut down = self
            .status
            .nodes
            .iter()
            .filter(|it| it.board_state() == BoardState::Down && !self.is_rebooting(&it.node));
        let fits = |it: &&NodeView<Reason>| match name {
            Some(name) => it.name == name,
            None => !self.drained.contains(&it.node) && !self.is_witness(&it.node),
        };
        down.find(fits).map(|it| it.node)
    }

    /// The board whose failure has left the instance without a standby.
    fn dead_standby(&self, view: &InstanceView) -> Option<NodeId> {
        self.dead(view.standby.as_deref()).filter(|board| !self.drained.contains(board))
    }

    /// The arguments of `recover`, if the standby is up, but may not take over.
    fn recovery(&self, it: &Examined) -> Option<String> {
        let Reason::Service(ServiceReason::Down(_)) = it.reason else { return None };
        let up = |name: &String| {
            let mut boards = self.status.nodes.iter();
            boards.find(|board| board.name == *name && board.board_state() == BoardState::Up)
        };
        let source = it.view.standby.as_ref().and_then(up)?;
        Some(format!("{} --from {}", it.view.instance, quote(&self.name_of(source))))
    }

    /// The board whose reboot leaves the instance without a standby.
    fn rebooting_standby(&self, view: &InstanceView) -> Option<NodeId> {
        let named = self
            .status
            .nodes
            .iter()
            .filter(|it| view.standby.as_ref().is_none_or(|name| *name == it.name));
        named.map(|it| it.node).find(|it| self.is_rebooting(it) && !self.is_witness(it))
    }

    fn boards_for_services(&self) -> usize {
        let present = self.status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
        present.filter(|it| !self.drained.contains(&it.node) && !self.is_witness(&it.node)).count()
    }
}

/// The replicas of a service share their entries.
fn entry(code: &str, view: &InstanceView, text: impl ToString) -> MeshProblem {
    let instances = vec![view.instance.clone()];
    MeshProblem { instances, ..MeshProblem::new(code, view.service(), text) }
}

fn assess(it: &Examined) -> Assessment<'_> {
    let assessment = match &it.reason {
        _ if it.view.service_state() == ServiceState::Paused => Assessment::NeedsMaster,
        Reason::Service(reason) => assessment(reason),
        _ if it.view.service_state() == ServiceState::Starting => Assessment::InTransition,
        _ => Assessment::Healthy,
    };
    // The view takes precedence: jobs and services that run everywhere can fail although the node has no reason for them.
    match assessment {
        Assessment::Healthy
        | Assessment::InTransition
        | Assessment::Unprotected
        | Assessment::Notice(_)
            if it.view.failing && it.view.service_state() != ServiceState::Stopped =>
        {
            Assessment::Fails(&it.view.why)
        }
        assessment => assessment,
    }
}

/// The match has no wildcard, so that each new reason needs a decision.
fn assessment(reason: &ServiceReason) -> Assessment<'_> {
    use ServiceReason as R;
    match reason {
        R::Stopped { .. } => Assessment::Healthy,
        // `assess` finds this failure in the view, which also has the message.
        R::JobWentWrong { .. } => Assessment::Healthy,
        R::Removing(_)
        | R::Stopping
        | R::Starting
        | R::Moving
        | R::FinishesClients
        | R::Unchecked { before: None }
        | R::NoStandby
        | R::StandbyReplaced
        | R::StandbyFilling
        | R::StandbyFetching => Assessment::InTransition,
        R::DownUndecided(_) | R::DownTakenOver(_) | R::Down(_) | R::DownWithoutData(_) => {
            Assessment::Down
        }
        R::DownUnable { .. } => Assessment::Problem("service-down"),
        R::Remembered | R::NeedsMaster => Assessment::NeedsMaster,
        R::StartsAgain { exit: how, .. }
        | R::ContainersFail { failing: how, .. }
        | R::Unchecked { before: Some(how) } => Assessment::Fails(how),
        R::StateLost(_) | R::StateMissing { .. } => Assessment::Problem("state-lost"),
        R::NotCopied { .. } => Assessment::Problem("not-copied"),
        R::CommitWaits {
            seconds: 0..COMMIT_WAIT_SECONDS_MAX,
            blocked: CommitBlocker::NotConfirmed(_),
        } => Assessment::Notice("under-way"),
        R::CommitWaits { .. } => Assessment::Problem("commits-wait"),
        R::Isolated => Assessment::Problem("service-isolated"),
        R::OperatorRevoked => Assessment::Problem("operator-revoked"),
        R::NoRoomForStandby(why) if why == DRILL_FAILED || why == TOO_MANY_FAILED_DRILLS => {
            Assessment::Problem("drill-failed")
        }
        R::NoRoomForStandby(_) | R::StandbyAway | R::StandbyAwayNoRoom(_) => {
            Assessment::Unprotected
        }
        R::StandbyUnable { .. } => Assessment::Problem("standby-unable"),
        R::AwaitsVersion => Assessment::Notice("under-way"),
        R::StandbyStuck { .. } => Assessment::Notice("standby-drained"),
        R::CopiedSeldom(_) => Assessment::Notice("copied-seldom"),
        R::OlderStatesGone => Assessment::Notice("older-states-gone"),
    }
}
