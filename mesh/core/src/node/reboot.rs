//! A board announces a reboot in its record, so that the others can tell it from a failure.
//!
//! People are told of it, and fsyncs stop waiting for that board when its link closes. For all other decisions, the board is
//! up or down as usual. The first record of its next process has no announcement.

use core::time::Duration;

use super::Node;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::findings::BoardFinding;
use crate::wire::gossip::Liveness;

/// A board that is down for this long has failed to reboot.
const DOWNTIME_MAX: Duration = Duration::from_secs(3 * 60);
/// A board that restarts forgets for how long the others have been down. So an announcement also expires by its date.
/// This time covers slow moves of services, and clocks that differ.
const ANNOUNCEMENT_SECONDS_MAX: u64 = 30 * 60;

impl Node {
    pub(super) fn announce_reboot(&mut self, now: Time, out: &mut Effects) {
        let began = Some(self.clock.shown(now));
        self.update_power_claims(now, out, |it| (it.is_off, it.reboot_began) = (true, began));
    }

    /// Whether a member has announced a reboot, and is not overdue.
    pub fn is_rebooting(&self, node: &NodeId) -> bool {
        let Some(member) = self.members.get(node) else { return false };
        let Some(began) = member.record.power().reboot_began else { return false };
        let is_expected = match member.standing {
            Liveness::Up => true,
            Liveness::Down => self.called_at.since(member.since) < DOWNTIME_MAX,
            Liveness::Left => false,
        };
        is_expected
            && self.clock.shown(self.called_at).saturating_sub(began) < ANNOUNCEMENT_SECONDS_MAX
    }

    pub(super) fn reboot_finding(&self, node: &NodeId) -> Option<BoardFinding> {
        self.is_rebooting(node).then(|| {
            let text =
                format!("rebooting, and expected back within {} min", DOWNTIME_MAX.as_secs() / 60);
            BoardFinding::notice(BoardFinding::REBOOTING, *node, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::List;
    use crate::node::handshake::tests::{connect, node, receive};
    use crate::parts::call_context::samples::{at, board};
    use crate::state::directory::Announcement;
    use crate::state::table::samples::row;
    use crate::state::table::{Row, Table};
    use crate::trust::power::PowerClaims;
    use crate::wire::gossip::{Fact, Facts};

    #[test]
    fn a_reboot_that_lasts_or_was_announced_long_ago_is_a_failure() {
        let ((mut node, _), mut peer) = (node(), board(2, |_| ()));
        let reboot_began = Some(node.clock.shown(at(10)));
        peer.set_power(&PowerClaims { reboot_began, ..PowerClaims::default() });
        connect(&mut node, &peer, 10);
        receive(&mut node, 11, peer.id(), peer.hello(false).into());
        assert!(node.is_rebooting(&peer.id()) && !node.is_rebooting(&node.me.id()));

        for (down_at_s, now_s, expected) in [(5, 180, true), (5, 190, false), (3600, 3601, false)] {
            for standing in [Liveness::Up, Liveness::Down] {
                node.members.set_standing(&peer.id(), standing, at(down_at_s * 1000));
            }
            node.called_at = at(now_s * 1000);
            assert_eq!(node.is_rebooting(&peer.id()), expected, "after {now_s} s");
        }
    }

    #[test]
    fn a_standby_protects_nothing_once_it_has_announced_a_reboot() {
        for reboots in [false, true] {
            let ((mut node, _), mut peer) = (node(), board(2, |_| ()));
            let reboot_began = reboots.then(|| node.clock.shown(at(10)));
            peer.set_power(&PowerClaims { reboot_began, ..PowerClaims::default() });
            connect(&mut node, &peer, 10);
            receive(&mut node, 11, peer.id(), peer.hello(false).into());
            let row =
                Row { ready: true, able: Some(true), ..row("kv", node.me.id(), Some(peer.id())) };
            assert_eq!(node.is_protected(&row), !reboots);
        }
    }

    #[test]
    fn the_survival_of_the_mesh_does_not_count_on_a_rebooting_or_suspect_voter() {
        let cases = [(false, false), (true, false), (false, true)];
        assert_eq!(
            cases.map(|(reboots, is_suspect)| needed_voters(reboots, is_suspect)),
            [0, 2, 2]
        );
    }

    fn needed_voters(reboots: bool, is_suspect: bool) -> usize {
        let ((mut node, _), mut peer, other) = (node(), board(2, |_| ()), board(3, |_| ()));
        let reboot_began = reboots.then(|| node.clock.shown(at(10)));
        peer.set_power(&PowerClaims { reboot_began, ..PowerClaims::default() });
        for it in [&peer, &other] {
            connect(&mut node, it, 10);
            receive(&mut node, 10, it.id(), it.hello(false).into());
        }
        let master = other.id();
        let voters = List::capped([node.me.id(), peer.id(), master]);
        let mut table = Table { rows: vec![row("kv", master, None)], voters, ..Table::default() };
        table.version.number = 2;
        assert!(node.directory.put(Announcement { master, table }));
        let (subject, incarnation) = (peer.id(), peer.record().incarnation);
        let facts =
            List::capped(is_suspect.then_some(Fact::Alert { subject, incarnation, by: master }));
        receive(&mut node, 10, master, Facts { facts }.into());
        node.survival().unwrap().needed_voters.len()
    }
}
