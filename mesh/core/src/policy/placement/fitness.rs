//! Whether a board could run a service at all, however much capacity it has.

use crate::service::spec::{MAPS_SERVICE, ServiceSpec};
use crate::state::members::Member;
use crate::trust::record::{Board, Fidelity};

/// Whether a board meets the requirements of a service file, apart from the capture of process memory.
pub(crate) fn meets_conditions(spec: &ServiceSpec, member: &Member) -> bool {
    Requirements { spec, keeps_memory: false, beside: None }.unfit(member).is_none()
}

/// What a service requires of its boards.
#[derive(Clone, Copy)]
pub(super) struct Requirements<'a> {
    spec: &'a ServiceSpec,
    /// Whether the process memory of the service is captured (`keep = "memory"`).
    pub(super) keeps_memory: bool,
    /// The board of the active, if another board is chosen.
    beside: Option<&'a Board>,
}

impl<'a> Requirements<'a> {
    pub(super) fn of(spec: &'a ServiceSpec, beside: Option<&'a Board>) -> Self {
        Self { spec, keeps_memory: spec.containers().is_some_and(|all| all.memory), beside }
    }

    /// The requirements for the standby of an active on `board`.
    pub(super) fn of_partner(self, board: &'a Board) -> Self {
        Self { beside: Some(board), ..self }
    }

    /// Why a board cannot run the service. `None` if it can.
    pub(super) fn unfit(self, member: &Member) -> Option<String> {
        let (spec, board) = (self.spec, &member.record.board);
        let labelled = |wanted| member.record.labels.iter().any(|label| label == wanted);
        let mut constraints = spec.later.placement.constraints.iter();
        if let Some(broken) = constraints.find(|it| !it.holds_for(&member.record)) {
            return Some(format!("without `{broken}`"));
        }
        let why = if !board.runs_services() {
            "built without services"
        } else if !spec.classes.is_empty() && !spec.classes.contains(&board.class) {
            "of another class"
        } else if !spec.labels.iter().all(labelled) {
            "without the labels"
        } else if spec.state.is_some() && !board.durable {
            "with a data folder that a reboot empties (tmpfs)"
        } else if *spec.name == *MAPS_SERVICE && spec.is_hosted() && !board.can_hold_maps() {
            "of a release without maps"
        } else if spec.is_maps_with_log() && board.wire.1 < crate::wire::WIRE_MAP_LOG {
            "of a release that cannot read these maps"
        } else {
            self.loses_memory(board)?
        };
        Some(why.to_owned())
    }

    pub(super) fn loses_memory(self, board: &Board) -> Option<&'static str> {
        if self.keeps_memory && board.runtimes.iter().all(|(_, keeps)| *keeps != Fidelity::Memory) {
            return Some(
                "unable to keep memory (install CRIU 4.1 or newer, and restart the agent as root)",
            );
        }
        let differs =
            |active: &Board| active.arch != board.arch || active.page_bytes != board.page_bytes;
        if self.keeps_memory && self.beside.is_some_and(differs) {
            return Some("with another kind of processor or page size than the active");
        }
        None
    }
}
