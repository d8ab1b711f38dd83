//! Whether a board could run a service at all, however much capacity it has.

use crate::policy::sites::SITE_LABEL;
use crate::service::spec::{MAPS_SERVICE, ServiceSpec};
use crate::state::members::Member;
use crate::trust::record::{Board, Fidelity, Name};

/// Whether a board meets the requirements of a service file, apart from the capture of process memory.
pub(crate) fn meets_conditions(spec: &ServiceSpec, member: &Member) -> bool {
    Requirements { keeps_memory: false, ..Requirements::of(spec, None) }.unfit(member).is_none()
}

/// Whether a board may be the follower of a service. A condition on the site says where the service runs, and its third
/// copy is best at another one.
pub(crate) fn can_follow(spec: &ServiceSpec, member: &Member) -> bool {
    let anywhere = Requirements { ignores_site: true, ..Requirements::of(spec, None) };
    !member.record.board.is_witness() && anywhere.unfit(member).is_none()
}

/// What a service requires of its boards.
#[derive(Clone, Copy)]
pub(super) struct Requirements<'a> {
    spec: &'a ServiceSpec,
    /// Whether the process memory of the service is captured (`keep = "memory"`).
    pub(super) keeps_memory: bool,
    /// The board of the active, if another board is chosen.
    beside: Option<&'a Board>,
    ignores_site: bool,
}

impl<'a> Requirements<'a> {
    pub(super) fn of(spec: &'a ServiceSpec, beside: Option<&'a Board>) -> Self {
        let keeps_memory = spec.containers().is_some_and(|all| all.memory);
        Self { spec, keeps_memory, beside, ignores_site: false }
    }

    /// The requirements for the standby of an active on `board`.
    pub(super) fn of_partner(self, board: &'a Board) -> Self {
        Self { beside: Some(board), ..self }
    }

    /// Why a board cannot run the service. `None` if it can.
    pub(super) fn unfit(self, member: &Member) -> Option<String> {
        let (spec, board) = (self.spec, &member.record.board);
        let labelled = |wanted: &(Name, _)| {
            (self.ignores_site && *wanted.0 == *SITE_LABEL) || member.record.labels.contains(wanted)
        };
        let constraints = spec.later.placement.constraints.iter();
        let mut constraints =
            constraints.filter(|it| !(self.ignores_site && it.is_about_label(SITE_LABEL)));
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
