//! What the core knows about paths across NATs: which members relay, and which ones pay for each byte.
//!
//! The driver finds the paths (`docs/reference/nat.md`). For all parts of the core, a relayed link is a link like any other.

use core::net::IpAddr;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::id::NodeId;
use crate::parts::authority::rank::Rank;
use crate::state::members::{Member, Members};
use crate::trust::record::Reachability;
use crate::wire::gossip::Liveness;

/// The `link_cost` of a board whose operator pays for each byte.
pub const METERED_COST: u16 = 100;
/// The `link_cost` of a board that needs a relay to reach boards behind other NATs.
pub const RELAYED_COST: u16 = 10;
/// The first wire version with relays, tunnels and metered boards.
pub const PATHS_WIRE_VERSION: u16 = crate::wire::WIRE_PATHS;
/// The most members that a board tries as its relay.
const CANDIDATES_MAX: usize = 8;

/// An update from the driver about network paths.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PathEvent {
    /// How others reach this board, for its record.
    Own {
        /// Whether members in other networks can connect.
        reachability: Reachability,
        /// 1, [`RELAYED_COST`] or [`METERED_COST`].
        link_cost: u16,
    },
    /// The driver needs a link to this member for the next seconds.
    Wanted(NodeId),
    /// The link to this member has traffic, and must stay open for now.
    InUse(NodeId),
    /// A new connection replaces a silent one. The peer may have lost the link meanwhile, and then waits for `hello`.
    Replaced(NodeId),
    /// This board has a new network or a new relay, so dials that failed may succeed now.
    Changed,
}

#[doc(hidden)]
pub use self::PathEvent as PathNews;

/// The members that can relay, the best one first. Boards with equal member lists compute equal lists, so they meet at
/// the same relays without a message. Members that are down come last, but are listed: the member list of a board that
/// was away may be stale.
pub fn relays(members: &Members, voters: &[NodeId]) -> Vec<NodeId> {
    let can_relay = |member: &Member| {
        member.record.reachability == Reachability::Public && member.standing != Liveness::Left
    };
    let mut all: Vec<_> = members.iter().filter(|(_, member)| can_relay(member)).collect();
    let fitness = |member: &Member| {
        let mut ips = member.record.addresses.iter().map(|address| ip_in(address));
        let is_lan_only = ips.all(|ip| ip.is_some_and(is_private));
        (member.standing == Liveness::Down, is_lan_only, member.record.link_cost)
    };
    all.sort_by_cached_key(|(node, member)| {
        // Some boards can reach only this port, and all other boards must meet them there.
        let has_https = member.record.addresses.iter().any(|it| it.ends_with("/tcp/443"));
        (fitness(member), !has_https, !voters.contains(node), Rank::of(member))
    });
    // Two members behind one router fail together.
    let mut routers = BTreeSet::new();
    let is_second = |(_, member): &&(&NodeId, &Member)| {
        let mut ips = member.record.addresses.iter().filter_map(|address| ip_in(address));
        ips.find(|ip| !is_private(*ip)).is_some_and(|ip| !routers.insert(ip))
    };
    let second: BTreeSet<NodeId> = all.iter().filter(is_second).map(|(node, _)| **node).collect();
    all.sort_by_cached_key(|(node, member)| (fitness(member), second.contains(node)));
    all.into_iter().map(|(node, _)| *node).take(CANDIDATES_MAX).collect()
}

/// Whether the operator of this member pays for each byte.
pub fn is_metered(members: &Members, node: &NodeId) -> bool {
    members.get(node).is_some_and(|member| member.record.link_cost >= METERED_COST)
}

/// Whether the records of two members say that their path probably needs a relay.
pub fn is_relayed(members: &Members, pair: [&NodeId; 2]) -> bool {
    let [Some(one), Some(other)] = pair.map(|node| members.get(node).map(|it| &it.record)) else {
        return false;
    };
    [one, other].iter().all(|it| it.reachability != Reachability::Public)
        && [one, other].iter().any(|it| it.link_cost == RELAYED_COST)
}

/// The IP address at the beginning of a multiaddr.
pub fn ip_in(address: &str) -> Option<IpAddr> {
    address.split('/').nth(2)?.parse().ok()
}

/// Whether the Internet has no route to this address (RFC 1918, 3927, 4193 and 6598).
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]);
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::{List, Text};
    use crate::parts::call_context::samples::TestBoard;
    use crate::parts::membership::rings::{RINGS, Rings};
    use crate::policy::placement::{choose_active, choose_standby};
    use crate::service::order::samples::spec;
    use crate::state::table::Table;
    use crate::state::table::samples::row;

    fn peer(board: &mut TestBoard, number: u8, change: impl Fn(&mut Member)) -> NodeId {
        let node = board.peer(number);
        let mut member = board.members.remove(&node).unwrap();
        member.record.reachability = Reachability::Public;
        member.record.addresses = List::capped([Text::capped("/ip4/203.0.113.1/tcp/1")]);
        change(&mut member);
        board.members.put(member).unwrap();
        node
    }

    #[test]
    fn reachable_voters_relay_first_and_other_reachable_members_follow() {
        let board = &mut TestBoard::new();
        let hidden = peer(board, 1, |it| it.record.reachability = Reachability::Private);
        let dead = peer(board, 2, |it| it.standing = Liveness::Down);
        let metered = peer(board, 3, |it| it.record.link_cost = METERED_COST);
        let (one, two) = (peer(board, 4, |_| ()), peer(board, 5, |_| ()));
        peer(board, 6, |it| it.standing = Liveness::Left);
        assert_eq!(relays(&board.members, &[hidden, dead, one]), [one, two, metered, dead]);
        assert_eq!(relays(&board.members, &[metered, two]), [two, one, metered, dead]);
    }

    #[test]
    fn port_443_comes_first_and_a_second_board_of_one_site_comes_last() {
        let board = &mut TestBoard::new();
        let mut at = |number, address: &str| {
            peer(board, number, |it| it.record.addresses = List::capped([Text::capped(address)]))
        };
        let https = at(1, "/ip4/203.0.113.1/tcp/443");
        let (beside, far) = (at(2, "/ip4/203.0.113.1/tcp/1"), at(3, "/ip4/203.0.113.2/tcp/1"));
        assert_eq!(relays(&board.members, &[beside]), [https, far, beside]);
    }

    #[test]
    fn a_standby_is_direct_if_possible_and_a_metered_board_is_the_last_choice() {
        let board = &mut TestBoard::new();
        let [active, direct, relayed, metered] =
            [(1, 1), (2, 1), (3, RELAYED_COST), (4, METERED_COST)].map(|(number, cost)| {
                peer(board, number, |it| {
                    (it.record.reachability, it.record.link_cost) = (Reachability::Private, cost)
                })
            });
        let (spec, table, master) = (spec(), Table::default(), board.me.id());
        for name in 'a'..='z' {
            let (row, mut silent) = (row(&name.to_string(), active, None), BTreeSet::new());
            let chosen =
                choose_active(&row.instance(), &spec, &board.members, &table, &master, &silent);
            assert_ne!(chosen.unwrap(), metered);
            for best in [direct, relayed, metered] {
                assert_eq!(
                    choose_standby(&row, &spec, &board.members, &table, &master, &silent),
                    Ok(best)
                );
                silent.insert(best);
            }
        }
    }

    #[test]
    fn a_metered_or_relayed_board_observes_one_member_and_no_member_lacks_observers() {
        let board = &mut TestBoard::new();
        let metered = peer(board, 1, |it| it.record.link_cost = METERED_COST);
        let relayed = peer(board, 30, |it| it.record.link_cost = RELAYED_COST);
        (2..30).for_each(|number| _ = peer(board, number, |_| ()));
        let rings = Rings::of(&board.members);
        assert_eq!(rings.watched_by(&metered).len(), 1);
        assert_eq!(rings.watched_by(&relayed).len(), 1);
        let observers = || board.members.up().map(|(node, _)| rings.observers_of(node).len());
        assert!(observers().all(|count| count >= 2));
        assert!(observers().sum::<usize>() >= RINGS * board.members.len());
    }
}
