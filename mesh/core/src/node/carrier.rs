//! The board's own network link (rule `own-link-blames-nobody`).

use super::{Node, Phase};
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::findings::BoardFinding;
use crate::interface::io::Effect;
use crate::state::table::Row;

impl Node {
    pub(super) fn on_carrier(&mut self, now: Time, has_carrier: bool, out: &mut Effects) {
        if self.failover.on_carrier(has_carrier, now) && self.phase == Phase::Running {
            self.links.retry_now(now);
            let remote = self.links.connected().into_iter().filter(|it| !self.links.is_local(it));
            remote.for_each(|peer| out.push(Effect::Disconnect { peer }));
        }
    }

    /// Explains why this board does not take over at once.
    pub(super) fn carrier_finding(&self) -> Option<BoardFinding> {
        let me = self.me.id();
        let waits = |row: &&Row| row.standby == Some(me) && !self.links.is_local(&row.active);
        self.best_table().rows.iter().find(waits).filter(|_| self.failover.lacks_carrier())?;

        let text =
            "it has lost its network link, which delays a failover here by up to two minutes";
        Some(BoardFinding::notice("no-link", me, text.to_owned()))
    }
}
