//! How a service is reached: the networks that it shares with other services, and where its published ports answer.
//!
//! Each network has a name in the whole mesh, and nobody creates it: services that name the same network reach each other.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use core::ops::RangeInclusive;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::containers::Container;
use super::routing::Routing;
use super::spec::{PORTS_MAX, ServiceSpec};
use crate::base::bounded::List;
use crate::trust::record::Name;

/// The most networks of one service.
pub const NETWORKS_MAX: usize = 32;
/// The most ports of other services that one process uses.
pub const USES_MAX: usize = 16;
/// The most bindings of one service: each port may have one for TCP and one for UDP.
pub const BINDINGS_MAX: usize = 2 * PORTS_MAX;
/// The most ports in the ranges of one service. TCP and UDP count separately. Each port costs each board a socket.
#[doc(hidden)]
pub const RANGE_PORTS_MAX: usize = 4096;
/// A network name with this prefix is appended to the name of its service: `_back` of `shop` is the network
/// `shop_back`, as with docker.
pub const OWN: char = '_';
/// The network of a container that names none.
pub const DEFAULT: &str = "_default";

/// The settings of a container in one network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Attachment {
    /// Further names of the container in this network.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The address of the container. None: any free one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
    /// The addresses of the network, with the length of the prefix. None: any free range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subnet: Option<(Ipv4Addr, u8)>,
    /// The address of the router. None: the first free one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Ipv4Addr>,
    /// Whether the network has no route to other computers.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_internal: bool,
}

/// The protocol of a port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Protocol {
    /// Connections.
    Tcp,
    /// Datagrams.
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "TCP" } else { "UDP" })
    }
}

/// A published port for one protocol, and the address on which it answers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Binding {
    /// The name of the port of the service.
    pub name: Name,
    /// The port that clients use.
    pub port: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// None: all addresses of all boards. A loopback address answers on the boards of the service only.
    pub host: Option<IpAddr>,
}

impl Binding {
    /// A name that is too long is cut.
    pub fn new(name: &str, port: u16, protocol: Protocol, host: Option<IpAddr>) -> Self {
        Self { name: Name::capped(name), port, protocol, host }
    }

    /// The name of a range of ports. `prefix_5..6` stands for `prefix_5` and `prefix_6`. It needs wire version 5.
    #[doc(hidden)]
    pub fn range_name(prefix: &str, numbers: &RangeInclusive<u16>) -> String {
        format!("{prefix}_{}..{}", numbers.start(), numbers.end())
    }

    /// If it stands for a range: the prefix of its names, and its numbers in the container.
    pub(crate) fn range(&self) -> Option<(&str, RangeInclusive<u16>)> {
        let (prefix, numbers) = self.name.rsplit_once('_')?;
        let (first, last) = numbers.split_once("..")?;
        Some((prefix, first.parse().ok()?..=last.parse().ok()?))
    }

    /// The ports that clients use.
    #[doc(hidden)]
    pub fn published(&self) -> RangeInclusive<u16> {
        let further = self.range().map_or(0, |(_, it)| it.end().saturating_sub(*it.start()));
        self.port..=self.port.saturating_add(further)
    }

    /// One binding for each port. Those of a range come with their numbers in the container.
    #[doc(hidden)]
    pub fn each(all: &[Self]) -> impl Iterator<Item = (Self, Option<u16>)> {
        let single = all.iter().filter(|it| it.range().is_none()).map(|it| (it.clone(), None));
        let ranges = all.iter().filter_map(|it| Some((it, it.range()?)));
        let of_ranges = ranges.flat_map(|(it, (prefix, numbers))| {
            numbers.zip(it.published()).map(move |(number, port)| {
                (Self::new(&format!("{prefix}_{number}"), port, it.protocol, it.host), Some(number))
            })
        });
        single.chain(of_ranges.take(RANGE_PORTS_MAX))
    }
}

/// The networks of a process, and how boards connect clients to it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Access {
    /// The networks in which it offers its ports, and finds other services.
    pub networks: List<Name, NETWORKS_MAX>,
    /// The names and ports in those networks to which it connects.
    pub uses: List<(Name, u16), USES_MAX>,
    /// The ports whose clients all come from loopback.
    pub loopback: List<Name, PORTS_MAX>,
    /// The ports whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: List<Name, PORTS_MAX>,
}

impl Access {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What the active tells all members about the ports and the networks of its service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Offer {
    /// Where the published ports answer. Empty: on all addresses, for TCP and UDP.
    pub bindings: List<Binding, BINDINGS_MAX>,
    /// A hash of each network. It only tells boards which orders to ask for: the signed order decides.
    pub networks: List<u32, NETWORKS_MAX>,
    /// How boards spread its clients. It is written also if it is empty, since other fields may follow the offer.
    #[serde(default)]
    pub routing: Routing,
}

impl Offer {
    /// The offer of a service with this specification.
    pub fn of(spec: &ServiceSpec) -> Self {
        let containers = spec.containers().unwrap_or_default().containers;
        let members = spec.members();
        let mut networks: Vec<u32> = members.iter().flat_map(Member::hints).collect();
        networks.sort_unstable();
        networks.dedup();
        Self {
            bindings: List::capped(containers.iter().flat_map(|it| it.options().bindings)),
            networks: List::capped(networks),
            routing: spec.later.routing.clone(),
        }
    }

    /// The ports that answer on one address only, and the first port of each range, as `name=address:port`.
    pub fn bound(&self) -> Vec<String> {
        let text = |it: &Binding| {
            let host = it.host.or(it.range().map(|_| Ipv4Addr::UNSPECIFIED.into()))?;
            Some(format!("{}={}", it.name, SocketAddr::new(host, it.port)))
        };
        let mut all: Vec<String> = self.bindings.iter().filter_map(text).collect();
        all.dedup();
        all
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A container or a process that others in its networks can reach.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The name of the container, or of the service of a process.
    pub name: String,
    /// Its networks, each with all names that it has there, in lower case.
    pub networks: BTreeMap<String, Vec<String>>,
}

impl Member {
    /// A container of this service. None: the container has no network of its own.
    pub fn of(service: &str, container: &Container) -> Option<Self> {
        let name = &container.name;
        let usual = [name.clone(), format!("{name}.{service}"), format!("{service}-{name}-1")];
        let usual = usual.iter().chain(&container.aliases).chain(&container.hostname);
        let names = |(network, attachment): (String, Attachment)| {
            (
                network,
                usual.clone().chain(&attachment.aliases).map(|it| it.to_lowercase()).collect(),
            )
        };
        let networks: BTreeMap<_, _> = container.networks(service).into_iter().map(names).collect();
        (!networks.is_empty()).then(|| Self { name: name.clone(), networks })
    }

    /// The networks that both members are in.
    pub fn shared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        self.networks.keys().filter(|network| other.networks.contains_key(*network))
    }

    /// Whether the member has this name in this network. As with docker, the name of the network may follow.
    pub fn is_called(&self, network: &str, name: &str) -> bool {
        let short = name.rsplit_once('.').filter(|(_, end)| end.eq_ignore_ascii_case(network));
        let has_name = |name: &str| {
            self.networks.get(network).into_iter().flatten().any(|it| it.eq_ignore_ascii_case(name))
        };
        has_name(name) || short.is_some_and(|(name, _)| has_name(name))
    }

    pub(crate) fn hints(&self) -> impl Iterator<Item = u32> {
        self.networks.keys().map(|network| u32::from_le_bytes(hash(&[network])))
    }
}

/// Whether a member of one service shares a network with a member of the other.
pub fn are_neighbours(one: &[Member], other: &[Member]) -> bool {
    one.iter().any(|one| other.iter().any(|other| one.shared(other).next().is_some()))
}

/// The loopback address at which a process reaches a port that it [uses](Access::uses). The address depends only on the
/// arguments, so it survives a restart of the agent. Its port is below the kernel's ephemeral range.
pub fn entrance(instance: &str, (name, port): (&str, u16)) -> SocketAddrV4 {
    let [a, b, c, d] = hash(&[instance, name, &port.to_string()]);
    SocketAddrV4::new(Ipv4Addr::new(127, a | 128, b, c.clamp(1, 254)), 29_000 + u16::from(d))
}

/// A short hash of the texts, which is stable across releases.
pub fn hash(texts: &[&str]) -> [u8; 4] {
    let hash = blake3::hash(texts.join("\0").as_bytes());
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Container {
    /// Its networks, by their names in the mesh. Empty: it has no network of its own.
    pub fn networks(&self, service: &str) -> BTreeMap<String, Attachment> {
        let mut options = self.options();
        if self.host_network || options.no_network || options.network_of.is_some() {
            return BTreeMap::new();
        }
        if options.networks.is_empty() {
            options.networks.insert(DEFAULT.to_owned(), Attachment::default());
        }
        let full_name = |name: String| match name.starts_with(OWN) {
            true => format!("{service}{name}"),
            false => name,
        };
        options
            .networks
            .into_iter()
            .map(|(name, attachment)| (full_name(name), attachment))
            .collect()
    }
}

impl ServiceSpec {
    /// The containers that have a network, or the process if it names one.
    pub fn members(&self) -> Vec<Member> {
        if let Some(all) = self.containers() {
            return all.containers.iter().filter_map(|it| Member::of(&self.name, it)).collect();
        }
        let (name, networks) = (self.name.to_string(), &self.later.access.networks);
        let networks = networks.iter().map(|network| (network.to_string(), vec![name.clone()]));
        let member = Member { networks: networks.collect(), name };
        Some(member).filter(|member| !member.networks.is_empty()).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::service::containers::{Containers, Options};
    use crate::service::order::samples::spec;

    fn with(change: impl FnOnce(&mut Options)) -> ServiceSpec {
        let named = |name: &str| Container { name: name.to_owned(), ..Container::default() };
        let mut containers = vec![named("web"), named("vpn")];
        containers[0].change_options(change);
        let mut spec = spec();
        spec.later.containers =
            Text::capped(&Containers { containers, ..Containers::default() }.to_json().unwrap());
        spec
    }

    #[test]
    fn boards_of_0_3_get_no_container_that_they_would_run_outside_of_its_vpn() {
        let shared = with(|it| it.networks = [("front".to_owned(), Attachment::default())].into());
        assert_eq!(shared.wire_version(), 3);
        assert_eq!(with(|it| it.network_of = Some("vpn".to_owned())).wire_version(), 4);
        assert_eq!(with(|it| it.no_network = true).wire_version(), 4);
        assert_eq!(
            with(|it| it.labels = [("a".to_owned(), "b".repeat(30_000))].into()).wire_version(),
            4
        );
    }

    #[test]
    fn the_network_of_a_file_has_the_name_that_docker_gives_it() {
        let own = with(|_| ()).members();
        let mut other = spec();
        other.later.access.networks = List::capped([Name::capped("kv_default")]);
        assert!(are_neighbours(&own, &other.members()));
        other.later.access.networks = List::capped([Name::capped("default")]);
        assert!(!are_neighbours(&own, &other.members()));
        for name in ["web", "WEB", "web.kv", "kv-web-1", "web.kv_default"] {
            assert!(own[0].is_called("kv_default", name), "{name}");
        }
        assert!(!own[0].is_called("kv_default", "vpn"));
    }

    #[test]
    fn neighbours_do_not_get_the_labels_in_an_order() {
        let all = with(|it| it.labels = [("auth".to_owned(), "secret".to_owned())].into())
            .containers()
            .unwrap();
        assert!(!all.outline().to_json().unwrap().contains("secret"));
    }
}
