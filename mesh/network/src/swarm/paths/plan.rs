//! The input for path finding, which the user of the swarm provides ([`Plan`]), and the network state that the swarm
//! has observed ([`NetworkState`]).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::is_private;
use hedgerow_core::trust::record::Reachability;
#[cfg(feature = "services")]
use hedgerow_updates::Cost;
use serde::{Deserialize, Serialize};

/// Boards at one site answer each other within this time. A VPN over two mobile links looks like a LAN, but is slower.
#[cfg(feature = "services")]
const ONE_SITE_RTT: Duration = Duration::from_millis(15);

/// How a board behaves behind a NAT.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct NatSettings {
    /// Ask the router for a forwarded port, if members in other networks cannot connect.
    pub upnp: bool,
    /// The operator pays for each byte of this board. The mesh then prefers other boards.
    pub metered: bool,
    /// Bytes per second of states, images and releases that this board sends and receives through relays. None: no limit.
    pub relay_limit: Option<NonZeroU64>,
    /// All members can connect to this board, so it relays without a check. In a VPN, no member could make that check.
    pub is_hub: bool,
}

/// What the swarm must know to find paths.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Plan {
    /// The operator's settings.
    pub settings: NatSettings,
    /// Whether members in other networks can connect to this board.
    pub is_public: bool,
    /// The members that can relay, the best one first. This board may be one of them.
    pub relays: Vec<NodeId>,
    /// The active board of a service gets its lease from the master or from its standby. If the master also relays
    /// between active and standby, a failure of the master stops both grants. So relayed connections avoid the master.
    pub master: Option<NodeId>,
    /// The members to which this board has a link.
    pub contacts: BTreeMap<NodeId, Contact>,
    /// The addresses that this board listens on, or that its operator announces. The best one comes first.
    pub addresses: Vec<String>,
    /// The addresses of all interfaces, with the lengths of their prefixes.
    pub networks: Vec<(IpAddr, u8)>,
}

/// The network properties of a member, from the record that the member has published.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Contact {
    /// The addresses in the member's record.
    pub addresses: Vec<String>,
    /// Members in other networks can connect to the member.
    pub is_public: bool,
    /// Each byte of the member costs money.
    pub is_metered: bool,
    /// The member's version supports neither relays nor tunnels.
    pub is_old: bool,
}

/// Why the router forwards no port.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpnpError {
    /// The feature `upnp` is off.
    #[error("this program is built without UPnP")]
    NotBuiltIn,
    /// The thread that asks the router did not run.
    #[error("the request was not made")]
    NotAsked,
    /// The search found no router.
    #[error("no router answers")]
    NoRouter,
    /// The router refuses. The text is its answer, shortened and escaped.
    #[error("the router refuses: {0}")]
    Refused(String),
    /// All ports that were tried are in use.
    #[error("the router has no free port")]
    NoFreePort,
}

/// The observed network state of this board.
#[derive(Default, Debug)]
pub struct NetworkState {
    /// Whether members in other networks can connect to this board.
    pub reachability: Reachability,
    /// The addresses at which a member in another network could connect.
    pub outside: Vec<String>,
    /// The source addresses of this board, as members in other networks see them.
    pub observed: Vec<String>,
    /// The kind of NAT in front of this board.
    pub nat: Nat,
    /// Hole punches fail, and the cause may be the NAT of this board.
    pub needs_relays: bool,
    /// The port that the router forwards, or why it forwards none. None: the router was not asked.
    pub upnp: Option<Result<u16, UpnpError>>,
    /// The relays at which this board has a reservation.
    pub relays: Vec<NodeId>,
    /// The route to each connected peer.
    pub routes: BTreeMap<NodeId, Route>,
}

/// The connection that carries the messages to one peer.
#[derive(Clone, Debug)]
pub struct Route {
    /// The path that carries the messages.
    pub path: Path,
    /// The other end. Empty on a relayed path.
    pub address: String,
    /// Whether the other end is an address of a NAT, and not of the peer.
    pub(crate) ends_at_nat: bool,
    /// Why the last dial to the addresses of the peer failed.
    pub direct_failure: Option<String>,
    /// How often the two boards have tried to punch a hole.
    pub punches: u32,
    /// The shortest round trip so far.
    pub shortest_rtt: Option<Duration>,
}

/// The kind of a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Path {
    /// One network or VPN, without a NAT in between.
    Lan,
    /// One of the two boards accepts connections from other networks.
    Direct,
    /// Direct, through holes in both NATs or firewalls.
    Punched,
    /// Through this member.
    Relay(NodeId),
}

/// What the observed addresses say about the NAT in front of a board (RFC 4787, section 4.1).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Nat {
    /// Too few members in other networks have seen the board.
    #[default]
    Unknown,
    /// Members see the board's own address.
    None,
    /// All members see the same port.
    OnePort,
    /// Each member sees a different port.
    Symmetric,
    /// Only TCP connections have left the network.
    NoUdp,
}

impl Plan {
    /// False if the mesh is in one network.
    pub fn has_relays(&self) -> bool {
        !self.relays.is_empty()
    }

    /// The cost of getting an image or a release from a peer.
    #[cfg(feature = "services")]
    pub fn source_cost(&self, route: Option<&Route>, is_metered: bool) -> Cost {
        let cost = match route.map(|it| it.path) {
            Some(Path::Lan) => Cost::Lan,
            Some(Path::Relay(_)) => Cost::Relayed,
            Some(Path::Direct | Path::Punched) | None => Cost::Direct,
        };
        let is_same_site = route.and_then(|it| it.shortest_rtt).is_some_and(|it| it < ONE_SITE_RTT);
        if is_metered { cost.to_metered(self.settings.metered && is_same_site) } else { cost }
    }

    /// The cost of using a relay. A metered one is worse than the master.
    pub(super) fn cost_of_relay(&self, relay: &NodeId) -> u8 {
        let is_metered = self.contacts.get(relay).is_some_and(|it| it.is_metered);
        2 * u8::from(is_metered) + u8::from(Some(*relay) == self.master)
    }

    /// Whether an interface of this board has the address. True if the interfaces are unknown.
    pub(super) fn is_own(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || self.networks.is_empty() || self.networks.iter().any(|it| it.0 == ip)
    }

    /// Whether packets to this address stay off the Internet.
    pub(super) fn is_local(&self, ip: IpAddr) -> bool {
        let equal_bits = |own: IpAddr| match (own, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
            (IpAddr::V6(a), IpAddr::V6(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
            _ => None,
        };
        let contains = |(own, prefix): &(IpAddr, u8)| equal_bits(*own) >= Some(u32::from(*prefix));
        is_private(ip) || self.networks.iter().any(contains)
    }
}

#[cfg(all(test, feature = "services"))]
mod tests {
    use super::*;

    fn route(path: Path, rtt_ms: u64) -> Route {
        Route {
            path,
            address: String::new(),
            ends_at_nat: false,
            direct_failure: None,
            punches: 0,
            shortest_rtt: Some(Duration::from_millis(rtt_ms)),
        }
    }

    #[test]
    fn a_metered_source_is_last_unless_it_shares_the_uplink() {
        let mut plan = Plan::default();
        let relayed = Path::Relay(hedgerow_core::base::id::PublicKey([1; 32]));
        let (lan, vpn) = (route(Path::Lan, 2), route(Path::Lan, 60));
        let routes = [lan, vpn, route(Path::Punched, 2), route(relayed, 2)];
        let costs = |plan: &Plan, is_metered| {
            routes.each_ref().map(|it| plan.source_cost(Some(it), is_metered))
        };
        assert_eq!(costs(&plan, false), [Cost::Lan, Cost::Lan, Cost::Direct, Cost::Relayed]);
        assert_eq!(costs(&plan, true), [Cost::Metered; 4]);
        plan.settings.metered = true;
        assert_eq!(costs(&plan, true), [Cost::Lan, Cost::Metered, Cost::Metered, Cost::Metered]);
    }
}
