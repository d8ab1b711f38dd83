//! The files with which a container finds other computers by name.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use hedgerow_core::service::containers::Container;

use super::network::GATEWAY;
use super::plan::{Plan, Planned};

/// `/etc/hosts`: the containers know each other by name.
pub(super) fn hosts(plan: &Plan, own: &Planned, ips: &[Ipv4Addr]) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost ip6-localhost\n".to_owned();
    for (planned, ip) in plan.containers.iter().zip(ips) {
        let container = &planned.container;
        let ip = match (container.host_network, own.container.host_network) {
            (true, true) => Ipv4Addr::LOCALHOST,
            (true, false) => GATEWAY,
            (false, _) => *ip,
        };
        let hostname = container.hostname.as_deref().unwrap_or_default();
        let aliases = container.aliases.join(" ");
        text.push_str(&format!("{ip} {} {hostname} {aliases}\n", container.name));
    }
    for (name, ip) in &own.container.hosts {
        let ip = if ip == "host-gateway" { GATEWAY.to_string() } else { ip.clone() };
        text.push_str(&format!("{ip} {name}\n"));
    }
    text
}

/// `/etc/resolv.conf`.
pub(super) fn resolvers(container: &Container) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    choose(container, &read("/etc/resolv.conf"), &read("/run/systemd/resolve/resolv.conf"))
}

/// `own` is the file of the board, and `behind` names the servers that systemd-resolved asks.
fn choose(container: &Container, own: &str, behind: &str) -> String {
    if !container.dns.is_empty() {
        return with_servers(own, &container.dns);
    }
    if container.host_network || !own.lines().filter_map(server).any(|ip| ip.is_loopback()) {
        return own.to_owned();
    }
    // A container has a loopback interface of its own, and no IPv6.
    let reachable = |file: &str| -> Vec<IpAddr> {
        file.lines().filter_map(server).filter(|ip| ip.is_ipv4() && !ip.is_loopback()).collect()
    };
    let mut servers = [reachable(behind), reachable(own)].concat();
    if servers.is_empty() {
        eprintln!(
            "hedgerow: container {} asks the name server of this board at {GATEWAY}. If that server listens only on loopback, \
             name another one with `dns`",
            container.name
        );
        servers.push(GATEWAY.into());
    }
    with_servers(own, &servers)
}

fn with_servers(file: &str, servers: &[IpAddr]) -> String {
    let others = file.lines().filter(|line| !line.starts_with("nameserver"));
    let servers = servers.iter().map(|ip| format!("nameserver {ip}\n"));
    servers.chain(others.map(|line| format!("{line}\n"))).collect()
}

fn server(line: &str) -> Option<IpAddr> {
    line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_gets_name_servers_that_it_can_reach() {
        let (router, local) = ("nameserver 192.0.2.1\n", "nameserver 127.0.0.53\nsearch lan\n");
        let mut container = Container::default();
        assert_eq!(choose(&container, router, ""), router);
        assert_eq!(choose(&container, local, router), "nameserver 192.0.2.1\nsearch lan\n");
        assert_eq!(choose(&container, local, ""), "nameserver 198.19.0.1\nsearch lan\n");
        container.host_network = true;
        assert_eq!(choose(&container, local, router), local);
        container.dns = vec![Ipv4Addr::new(192, 0, 2, 9).into()];
        assert_eq!(choose(&container, local, router), "nameserver 192.0.2.9\nsearch lan\n");
    }
}
