//! Assigns addresses to networks and containers. The same plan gives the same addresses on boards with similar routes,
//! so a container's memory can be restored on another board.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use hedgerow_core::service::containers::{Container, ContainerPort};
use hedgerow_core::service::networks::{Attachment, Binding, Member, Protocol};
use ipnet::Ipv4Net;

use super::links::Routes;
use crate::error::NetworkError;
use crate::plan::Plan;

/// The first two bytes of the ranges from which networks get their addresses. Programs trust private ranges. Docker begins
/// at 172.17.
const RANGES: [[u8; 2]; 6] = [[172, 29], [172, 30], [172, 31], [172, 28], [10, 213], [10, 214]];
const PREFIX: u8 = 20;
/// The prefix around a fixed address in a network whose range another file defines.
const GUESSED_PREFIX: u8 = 24;

/// All networks and containers of a service.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub(crate) nets: Vec<Net>,
    pub(crate) hosts: Vec<Host>,
}

#[derive(Debug)]
pub(crate) struct Net {
    /// The name of the network in the mesh.
    pub(crate) name: String,
    pub(crate) subnet: Ipv4Net,
    pub(crate) gateway: Ipv4Addr,
    pub(crate) is_internal: bool,
    pub(crate) bridge: String,
}

/// A container with a network namespace of its own.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) member: Member,
    /// For each interface (`eth0`, `eth1`, and so on): the index of the network, and the address.
    pub(crate) addresses: Vec<(usize, Ipv4Addr)>,
    /// The other containers that share this namespace.
    guests: Vec<String>,
    pub(super) ports: Vec<ContainerPort>,
    bindings: Vec<Binding>,
}

impl Layout {
    pub(super) fn of(plan: &Plan, routes: &Routes) -> Result<Self, NetworkError> {
        let all: Vec<&Container> = plan.containers.iter().map(|it| &it.container).collect();
        let own = all.iter().filter(|it| !it.host_network && it.options().network_of.is_none());
        let own: Vec<_> = own.map(|it| (*it, it.networks(plan.service_name()))).collect();
        let mut endpoints: BTreeMap<&String, Vec<&Attachment>> = BTreeMap::new();
        for (network, endpoint) in own.iter().flat_map(|(_, networks)| networks) {
            endpoints.entry(network).or_default().push(endpoint);
        }
        let mut layout = Self { nets: nets(&endpoints, routes)?, hosts: Vec::new() };
        for (container, networks) in &own {
            let mut addresses = Vec::new();
            for (number, net) in layout.nets.iter().enumerate() {
                let Some(endpoint) = networks.get(&net.name) else { continue };
                let is_fixed =
                    |ip: &Ipv4Addr| endpoints[&net.name].iter().any(|it| it.address == Some(*ip));
                let free = || net.subnet.hosts().find(|ip| !is_fixed(ip) && !layout.is_taken(*ip));
                let ip = endpoint.address.filter(|ip| net.subnet.contains(ip)).or_else(free);
                addresses.push((number, ip.ok_or_else(|| NetworkError::Full(net.name.clone()))?));
            }
            let options = container.options();
            let guests =
                all.iter().filter(|it| it.options().network_of.as_ref() == Some(&container.name));
            let mut member = Member::of(plan.service_name(), container).unwrap_or_default();
            member.name.clone_from(&container.name);
            let mut ports = [container.ports.clone(), options.bound_ports].concat();
            let mut bindings = Vec::new();
            for (binding, number) in Binding::each(&options.bindings) {
                let name = binding.name.to_string();
                ports.extend(number.map(|number| ContainerPort { name, number }));
                bindings.push(binding);
            }
            layout.hosts.push(Host {
                member,
                addresses,
                guests: guests.map(|it| it.name.clone()).collect(),
                ports,
                bindings,
            });
        }
        Ok(layout)
    }

    /// Whether the router or a container has this address.
    pub(super) fn is_taken(&self, ip: Ipv4Addr) -> bool {
        self.nets.iter().any(|net| net.gateway == ip) || self.host_at(ip).is_some()
    }

    pub(crate) fn host_at(&self, ip: Ipv4Addr) -> Option<&Host> {
        self.hosts.iter().find(|host| host.addresses.iter().any(|(_, own)| *own == ip))
    }

    /// The index of the host in whose namespace a container runs. None: the container uses the board's network.
    pub(crate) fn index_of(&self, container: &str) -> Option<usize> {
        self.hosts.iter().position(|it| {
            it.member.name == container || it.guests.iter().any(|it| it == container)
        })
    }

    /// The networks of a host, each with its address there.
    pub(crate) fn endpoints<'a>(
        &'a self,
        host: &'a Host,
    ) -> impl Iterator<Item = (&'a Net, Ipv4Addr)> {
        host.addresses.iter().map(|(number, ip)| (&self.nets[*number], *ip))
    }

    pub(crate) fn address_in(&self, host: &Host, network: &str) -> Option<Ipv4Addr> {
        self.endpoints(host).find(|(net, _)| net.name == network).map(|(_, ip)| ip)
    }

    /// The network in which a host has its default route and gets its clients, and its address there.
    pub(crate) fn primary_network<'a>(&'a self, host: &'a Host) -> Option<(&'a Net, Ipv4Addr)> {
        self.endpoints(host).min_by_key(|(net, _)| net.is_internal)
    }

    /// The host and the number of the port with this name, if that port is for this protocol.
    pub(crate) fn port(&self, name: &str, protocol: Protocol) -> Option<(&Host, u16)> {
        self.hosts.iter().find_map(|host| {
            let port = host.ports.iter().find(|port| port.name == name)?;
            let mut bindings = host.bindings.iter().filter(|it| *it.name == *name).peekable();
            (bindings.peek().is_none() || bindings.any(|it| it.protocol == protocol))
                .then_some((host, port.number))
        })
    }
}

fn nets(
    endpoints: &BTreeMap<&String, Vec<&Attachment>>,
    routes: &Routes,
) -> Result<Vec<Net>, NetworkError> {
    let overlap = |one: &Ipv4Net, other: &Ipv4Net| one.contains(other) || other.contains(one);
    let mut fixed: BTreeMap<&String, Ipv4Net> = BTreeMap::new();
    for (name, endpoints) in endpoints {
        let around = || endpoints.iter().find_map(|it| Some((it.address?, GUESSED_PREFIX)));
        let wanted = endpoints.iter().find_map(|it| it.subnet).or_else(around);
        let Some(subnet) = wanted.and_then(|(ip, prefix)| Ipv4Net::new(ip, prefix).ok()) else {
            continue;
        };
        // With this subnet, the containers could not reach the LAN or the overlapping network.
        if routes.gateways.iter().any(|ip| subnet.contains(ip))
            || fixed.values().any(|it| overlap(it, &subnet))
        {
            eprintln!(
                "hedgerow: network {name} gets other addresses than {}, because the LAN or another network has those",
                subnet.trunc()
            );
            continue;
        }
        fixed.insert(name, subnet.trunc());
    }
    let ranges =
        RANGES.iter().filter_map(|[a, b]| Ipv4Net::new(Ipv4Addr::new(*a, *b, 0, 0), 16).ok());
    let all = ranges.filter_map(|range| range.subnets(PREFIX).ok()).flatten();
    let mut free: Vec<Ipv4Net> =
        all.filter(|it| !fixed.values().any(|fixed| overlap(fixed, it))).collect();
    free.sort_by_key(|it| routes.ranges.iter().any(|routed| overlap(routed, it)));
    let mut free = free.into_iter();
    let net = |(number, (name, endpoints)): (usize, (&&String, &Vec<&Attachment>))| {
        let subnet = fixed.get(*name).copied().or_else(|| free.next());
        let full = || NetworkError::Full((*name).clone());
        let subnet = subnet.ok_or_else(full)?;
        let first_free =
            || subnet.hosts().find(|ip| endpoints.iter().all(|it| it.address != Some(*ip)));
        let gateway = endpoints.iter().find_map(|it| it.gateway).filter(|ip| subnet.contains(ip));
        Ok(Net {
            name: (*name).clone(),
            subnet,
            gateway: gateway.or_else(first_free).ok_or_else(full)?,
            is_internal: endpoints.iter().any(|it| it.is_internal),
            bridge: format!("net{number}"),
        })
    };
    endpoints.iter().enumerate().map(net).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Planned;

    fn layout(addresses: &[Option<&str>], routes: &Routes) -> Vec<String> {
        let planned = |(number, address): (usize, &Option<&str>)| {
            let mut container = Container { name: format!("c{number}"), ..Container::default() };
            let mut endpoint = Attachment::default();
            endpoint.address = address.map(|it| it.parse().unwrap());
            container
                .change_options(|options| options.networks = [("net".to_owned(), endpoint)].into());
            Planned { container, root: "/".into(), image: Default::default() }
        };
        let plan = Plan {
            containers: addresses.iter().enumerate().map(planned).collect(),
            ..Plan::default()
        };
        let layout = Layout::of(&plan, routes).unwrap();
        let hosts = layout.hosts.iter().map(|host| host.addresses[0].1);
        [layout.nets[0].gateway].into_iter().chain(hosts).map(|ip| ip.to_string()).collect()
    }

    #[test]
    fn a_network_avoids_the_ranges_that_the_board_routes() {
        assert_eq!(layout(&[None], &Routes::default()), ["172.29.0.1", "172.29.0.2"]);
        let vpn = Routes { ranges: vec!["172.16.0.0/12".parse().unwrap()], ..Routes::default() };
        assert_eq!(layout(&[None], &vpn), ["10.213.0.1", "10.213.0.2"]);
    }

    #[test]
    fn a_fixed_address_is_obeyed_unless_it_would_hide_the_lan() {
        let fixed = [None, Some("192.168.1.2")];
        assert_eq!(
            layout(&fixed, &Routes::default()),
            ["192.168.1.1", "192.168.1.3", "192.168.1.2"]
        );
        let lan = Routes { gateways: vec![Ipv4Addr::new(192, 168, 1, 254)], ..Routes::default() };
        assert_eq!(layout(&fixed, &lan), ["172.29.0.1", "172.29.0.2", "172.29.0.3"]);
    }
}
