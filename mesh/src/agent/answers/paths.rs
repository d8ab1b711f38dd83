//! The answers about paths: in `status`, `ping NODE` and `why NODE`.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, NodeView, Reply, ReplyError};
use hedgerow_core::interface::views::{BoardState, LinkState};
use hedgerow_core::trust::record::Reachability;
use hedgerow_network::swarm::{Nat, NetworkState, Path, Route};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::AskError;
use crate::agent::Client;

/// A ping without an answer within this time is lost.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `why` waits for the other board's view.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The paths of one board, a part of [`Status`](super::Status).
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Network {
    /// Whether members in other networks can connect: `public`, `private` or `unknown`.
    pub reachability: String,
    /// The names of the relays at which this board has a reservation.
    pub relays: Vec<String>,
    /// The members that accept connections from other networks, the preferred relay first.
    pub reachable: Vec<NodeId>,
    /// The path to each member with a link.
    pub paths: BTreeMap<NodeId, PathView>,
}

/// How this board reaches one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PathView {
    /// The name of the member.
    pub name: String,
    /// `lan`, `direct`, `punched` or `relay via NAME`.
    pub path: String,
    /// The other end of the connection. Empty on a relayed path.
    pub address: String,
}

/// `GET /v1/ping/{node}`, `hedgerow ping`: round trips to one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Pings {
    /// The member.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// As in [`PathView`], or `self`, or `-` without a link.
    pub path: String,
    /// The round trip of each answer, microseconds.
    pub rtt_us: Vec<u64>,
    /// The pings without an answer.
    pub lost: u32,
}

impl Client {
    /// Measures one round trip to a member, on the connection that carries its heartbeats. Links to the member first, if
    /// necessary. `board` is a name, or the prefix of an id.
    ///
    /// # Errors
    /// No member or several have this name, the member's version is too old, or the node has stopped.
    pub async fn ping(&self, board: &str) -> Result<Pings, AskError> {
        let Reply::Nodes(nodes) = self.answer(Command::Nodes).await? else {
            return Err(AskError::bug());
        };
        let (member, swarm) = (find(&nodes, board)?, self.tunnels.swarm());
        let (node, name) = (member.node, member.name.clone());
        if member.me {
            return Ok(Pings { node, name, path: "self".into(), rtt_us: vec![0], lost: 0 });
        }
        let _ping_reports_failure = swarm.reach(node).await;
        if swarm.plan().contacts.get(&node).is_some_and(|contact| contact.is_old) {
            let message = format!("{name} runs a version of Hedgerow without `ping`; update it");
            return Err(refused("update-first", message));
        }
        let answer = timeout(PING_TIMEOUT, swarm.ping(node)).await.ok().and_then(Result::ok);
        let path = swarm.seen().routes.get(&node).map_or("-".into(), |it| label(it.path, &nodes));
        let rtt_us = answer.iter().map(|(rtt, _)| rtt.as_micros() as u64).collect();
        Ok(Pings { node, name, path, rtt_us, lost: answer.is_none().into() })
    }

    /// The members that accept connections from other networks.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        self.tunnels.swarm().plan().relays.clone()
    }

    pub(super) fn network(&self, nodes: &[NodeView]) -> Network {
        let seen = self.tunnels.swarm().seen();
        let view = |member: &NodeView| {
            let route = seen
                .routes
                .get(&member.node)
                .filter(|_| member.link_state() == LinkState::Linked)?;
            let (name, address) = (member.name.clone(), route.address.clone());
            Some((member.node, PathView { name, path: label(route.path, nodes), address }))
        };
        let reachability = match seen.reachability {
            Reachability::Unknown => "unknown",
            Reachability::Public => "public",
            Reachability::Private => "private",
        };
        Network {
            reachability: reachability.to_owned(),
            relays: seen.relays.iter().map(|relay| name_of(relay, nodes)).collect(),
            reachable: self.reachable(),
            paths: nodes.iter().filter_map(view).collect(),
        }
    }

    /// A warning that boards which seem to be down may only be unreachable. The operator must know that before a
    /// `recover`.
    pub(super) fn cut_off(&self, nodes: &[NodeView]) -> Option<String> {
        let misses_boards = nodes.iter().any(|member| member.board_state() == BoardState::Down);
        (misses_boards && has_no_relay(&self.tunnels.swarm().seen()))
            .then(|| format!("boards that are down here may be running: {NO_RELAY}"))
    }

    /// The path to a member, what was tried, and what would make the path direct.
    pub(super) async fn path_findings(&self, member: &NodeView, nodes: &[NodeView]) -> Vec<String> {
        let swarm = self.tunnels.swarm();
        let (seen, plan, name) = (swarm.seen(), swarm.plan(), &member.name);
        if member.me {
            let metered = plan.settings.metered.then(|| "its link is metered".to_owned());
            return own_findings(&seen, nodes).into_iter().chain(metered).collect();
        }
        let Some(route) =
            seen.routes.get(&member.node).filter(|_| member.link_state() == LinkState::Linked)
        else {
            let is_cut_off = has_no_relay(&seen);
            let must_dial = member.board_state() == BoardState::Down
                && plan.has_relays()
                && !plan.relays.contains(&member.node);
            let hints = [is_cut_off.then_some(NO_RELAY), must_dial.then_some(MUST_DIAL)];
            let unlinked = (member.board_state() == BoardState::Up).then(|| {
                format!(
                    "this board has no link to it now: `{} ping {name}` makes one, and shows its path", self.terms.hedgerow
                )
            });
            return hints.into_iter().flatten().map(str::to_owned).chain(unlinked).collect();
        };
        let meaning = match route.path {
            Path::Lan => "both boards are in one network",
            Path::Direct => "one of the two boards accepts connections from other networks",
            Path::Punched => "the connection is direct, through the NATs of both boards",
            Path::Relay(_) => "the relay passes on encrypted bytes",
        };
        let mut all = vec![format!("its path is `{}`: {meaning}", label(route.path, nodes))];
        if plan.contacts.get(&member.node).is_some_and(|contact| contact.is_metered) {
            all.push("its link is metered".to_owned());
        }
        if let Path::Relay(_) = route.path {
            let answer =
                timeout(QUERY_TIMEOUT, swarm.ping(member.node)).await.ok().and_then(Result::ok);
            all.extend(tried(route));
            all.extend(obstacle("this board", seen.nat));
            all.extend(answer.and_then(|(_, nat)| obstacle(name, nat)));
            if seen.nat == Nat::Unknown || answer.is_some_and(|(_, nat)| nat == Nat::Unknown) {
                all.push(UNKNOWN_NAT.to_owned());
            }
            let both_keep_ports =
                seen.nat == Nat::OnePort && answer.is_some_and(|(_, nat)| nat == Nat::OnePort);
            if both_keep_ports && route.punches > 0 {
                all.push(NO_FIREWALL.to_owned());
            }
            all.extend(upnp(&seen));
            all.push(format!(
                "for a direct path, let a router forward the port of this board or of {name} (UDP \
                 and TCP), or switch on UPnP in that router"
            ));
        }
        all
    }
}

const MUST_DIAL: &str = "if it is behind another NAT, it must connect to a relay by itself: check its power and its uplink";
const UNKNOWN_NAT: &str = "the kind of a NAT shows only when two members in other networks see the board directly. \
                           The usual obstacle is a symmetric NAT, as in mobile networks";
const NO_FIREWALL: &str = "both NATs should allow a hole punch. On a Linux router it fails if the router itself accepts \
                           new packets from outside: let its input chain drop them";
const NO_RELAY: &str = "this board has no relay. At least one member must accept connections from \
                        other networks: start that member, or let a router forward the port of a board";

fn has_no_relay(seen: &NetworkState) -> bool {
    seen.reachability == Reachability::Private && seen.relays.is_empty()
}

fn own_findings(seen: &NetworkState, nodes: &[NodeView]) -> Vec<String> {
    let mut all = match seen.reachability {
        Reachability::Unknown => Vec::new(),
        Reachability::Public => {
            vec![format!("members in other networks can connect at {}", seen.outside.join(", "))]
        }
        Reachability::Private => vec!["members in other networks cannot connect to it".to_owned()],
    };
    let relays: Vec<String> = seen.relays.iter().map(|relay| name_of(relay, nodes)).collect();
    if !relays.is_empty() {
        all.push(format!("its relays: {}", relays.join(", ")));
    }
    if seen.reachability == Reachability::Private {
        all.extend(relays.is_empty().then(|| NO_RELAY.to_owned()));
        let observed = Some(seen.observed.join(", ")).filter(|text| !text.is_empty());
        all.extend(observed.map(|observed| format!("members see it at {observed}")));
        all.extend(obstacle("this board", seen.nat));
    }
    all.extend(upnp(seen));
    all
}

fn tried(route: &Route) -> [String; 2] {
    let direct = route.direct_failure.as_deref().unwrap_or("no answer so far");
    let punches = match route.punches {
        0 => "no hole punch has begun; it needs QUIC on both boards".to_owned(),
        count => format!("hole punches without success so far: {count}"),
    };
    [format!("a dial to its addresses gave: {direct}"), punches]
}

fn obstacle(board: &str, nat: Nat) -> Option<String> {
    match nat {
        Nat::Symmetric => Some(format!(
            "the NAT of {board} uses another port for each peer (a symmetric NAT), so a hole punch \
             cannot know the port"
        )),
        Nat::NoUdp => Some(format!(
            "{board} reaches other networks by TCP only; let its firewall pass outgoing UDP"
        )),
        Nat::Unknown | Nat::None | Nat::OnePort => None,
    }
}

fn upnp(seen: &NetworkState) -> Option<String> {
    Some(match (seen.upnp.as_ref()?, seen.reachability) {
        (Ok(port), Reachability::Public) => format!("UPnP: the router forwards port {port}"),
        (Ok(port), _) => format!(
            "UPnP: the router forwards port {port}, but no member got through; there may be a second NAT"
        ),
        (Err(why), _) => format!("UPnP on this board: {why}"),
    })
}

fn label(path: Path, nodes: &[NodeView]) -> String {
    match path {
        Path::Lan => "lan".to_owned(),
        Path::Direct => "direct".to_owned(),
        Path::Punched => "punched".to_owned(),
        Path::Relay(relay) => format!("relay via {}", name_of(&relay, nodes)),
    }
}

fn name_of(node: &NodeId, nodes: &[NodeView]) -> String {
    nodes.iter().find(|it| it.node == *node).map_or_else(|| node.short(), |it| it.name.clone())
}

/// A name takes precedence over a prefix of an id.
fn find<'a>(nodes: &'a [NodeView], board: &str) -> Result<&'a NodeView, AskError> {
    let members = || nodes.iter().filter(|it| it.board_state() != BoardState::Left);
    let mut found: Vec<_> = members().filter(|it| it.name == board).collect();
    if found.is_empty() {
        found.extend(members().filter(|it| it.node.to_string().starts_with(board)));
    }
    match found[..] {
        [member] => Ok(member),
        [] if nodes.iter().any(|it| it.name == board) => {
            Err(refused("not-found", format!("{board} has left the mesh, or was revoked")))
        }
        [] => {
            Err(refused("not-found", format!("no board is called {board:?}; see `hedgerow nodes`")))
        }
        _ => Err(refused(
            "ambiguous",
            format!("several boards match {board:?}; use an id from `hedgerow nodes`"),
        )),
    }
}

fn refused(code: &str, message: String) -> AskError {
    AskError::Refused(ReplyError { code: code.to_owned(), message })
}
