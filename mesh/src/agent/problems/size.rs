//! What one more member would add to a small mesh. One or two boards are a valid choice, so these are notices.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::findings::BoardFinding;
use hedgerow_core::interface::io::ViewState;
use hedgerow_core::interface::views::BoardState;

use super::{Diagnosis, Facts, MeshProblem};

impl Facts<'_> {
    pub(super) fn is_witness(&self, node: &NodeId) -> bool {
        self.findings.iter().any(|it| it.node == *node && it.code == BoardFinding::WITNESS)
    }

    pub(super) fn size(&self, diagnosis: &mut Diagnosis) {
        let status = self.status;
        let present = status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
        let (witnesses, boards): (Vec<_>, Vec<_>) =
            present.partition(|it| self.is_witness(&it.node));
        let is_calm = status.down == 0 && status.suspect == 0 && self.drained.is_empty();
        match boards[..] {
            [board] if matches!(status.view, ViewState::Alone | ViewState::Whole) => {
                let text = "the only board. A second one would keep a copy of each service, and run it while this one reboots";
                let next = format!("{} invites one", self.command("ticket new"));
                // It replaces the entry about the view, which has this released code.
                diagnosis.notices.retain(|it| it.code != "alone");
                diagnosis.add(false, MeshProblem::new("alone", &board.name, text).with_next(next));
            }
            [_, _] if witnesses.is_empty() && is_calm && status.survives == Some(false) => {
                let text = "if its master crashes, the other board needs an operator. With a witness or a third board, it takes over by itself";
                let next = "on a NAS or a server: `hedgerow join --witness TICKET`".to_owned();
                diagnosis.add(
                    false,
                    MeshProblem::new("two-boards", &status.mesh_name, text).with_next(next),
                );
            }
            _ => {}
        }
    }
}
