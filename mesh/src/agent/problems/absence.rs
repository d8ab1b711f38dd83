//! Boards that do not answer, but may not have failed: they reboot, or this board has lost its own network.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::findings::BoardFinding;
use hedgerow_core::interface::io::NodeView;
use hedgerow_core::interface::reason::{MasterReason, Reason, ViewReason};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::words::Explain as _;

use super::services::Impacts;
use super::{Diagnosis, Facts, MeshProblem, short_list};

impl Facts<'_> {
    pub(super) fn is_rebooting(&self, node: &NodeId) -> bool {
        self.findings.iter().any(|it| it.node == *node && it.code == BoardFinding::REBOOTING)
    }

    /// Adds the entry for a missing master. If the end of a reboot brings a master, only waiting services make it a problem.
    pub(super) fn missing_master(&self, waiting: &[String], diagnosis: &mut Diagnosis) {
        let Some(mut entry) = self.no_master() else { return };
        entry.instances = waiting.to_vec();
        let Some(voters) = self.rebooting_majority() else { return diagnosis.add(true, entry) };
        entry.text = format!("nothing can be changed during the reboot of {}", short_list(&voters));
        if !waiting.is_empty() {
            entry.text = format!("{}; not running: {}", entry.text, short_list(waiting));
        }
        diagnosis.add(!waiting.is_empty(), entry);
    }

    /// The voters that are down for a reboot, if their return restores the majority.
    fn rebooting_majority(&self) -> Option<Vec<String>> {
        let master = self.status.master.as_ref()?;
        let away = self.others().filter(|it| {
            it.board_state() == BoardState::Down
                && self.is_rebooting(&it.node)
                && master.voters.contains(&it.name)
        });
        let away: Vec<String> = away.map(|it| self.name_of(it)).collect();
        let is_enough = (master.voters_up as usize + away.len()) * 2 > master.voters.len();
        (is_enough && !away.is_empty()).then_some(away)
    }

    /// Whether no other board answers, and that has lasted beyond a suspicion.
    pub(super) fn reaches_nobody(&self) -> bool {
        if let Reason::View(ViewReason::Isolated { silent, of }) = &self.status.view_why {
            return silent == of;
        }
        self.others().all(|it| it.board_state() != BoardState::Up)
            && self.others().any(|it| it.board_state() == BoardState::Down)
    }

    /// Whether the fault is probably that of this board. If it misses only one board, either of the two may have failed.
    pub(super) fn is_cut_off(&self) -> bool {
        // An operator has said that the others are gone, and needs the commands that forget them.
        let master = self.status.master.as_ref();
        let decides_alone =
            master.is_some_and(|it| it.node == self.status.node && it.voters.len() == 1);
        let is_recovered = decides_alone && self.status.recoveries > 0;
        self.reaches_nobody() && self.missed().len() > 1 && !is_recovered
    }

    /// Adds the one entry of a board that is cut off. It replaces those about the master and the boards that are down.
    pub(super) fn cut_off(&self, impacts: &Impacts, diagnosis: &mut Diagnosis) {
        let master = self.status.master.as_ref().map_or(&self.status.waits_for, |it| &it.why);
        let lacks_voters = matches!(master, Reason::Master(MasterReason::TooFewVoters { .. }));
        // A witness cannot recover the mesh.
        let otherwise = if lacks_voters && !self.is_witness(&self.status.node) {
            master.in_terms(self.terms).to_string()
        } else {
            format!(
                "wait for {}: after a power cut, a board may need some minutes",
                short_list(&self.missed())
            )
        };
        let mut entry =
            MeshProblem::new("isolated", &self.status.name, "it reaches no other board")
                .with_next(format!("check its own network first. If that works, {otherwise}"));
        let of_boards =
            impacts.by_board.values().flat_map(|it| it.down.iter().chain(&it.unprotected));
        entry.instances = impacts.without_master.iter().chain(of_boards).cloned().collect();
        diagnosis.add(true, entry);
    }

    /// The names of the other boards that should answer.
    fn missed(&self) -> Vec<String> {
        let expected = self.others().filter(|it| {
            it.board_state() != BoardState::Asleep
                && !self.drained.contains(&it.node)
                && !self.is_rebooting(&it.node)
        });
        expected.map(|it| self.name_of(it)).collect()
    }

    fn others(&self) -> impl Iterator<Item = &NodeView<Reason>> {
        self.status.nodes.iter().filter(|it| !it.me && it.board_state() != BoardState::Left)
    }
}
