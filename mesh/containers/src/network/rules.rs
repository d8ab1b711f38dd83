//! The nftables rules of the router and of the containers. A reload of the board's firewall does not touch them.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use super::{BOARD, Interceptor, NameSockets, Namespace, Router};
use crate::error::NetworkError;
use crate::plan::Plan;

/// The address at which programs expect docker's name server.
pub(crate) const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The router's end of its veth pair to the board.
pub(super) const UPLINK: &str = "uplink";
/// Marks the connections that the router opens with a client's address. The replies are delivered to the router.
pub(super) const MARK: u32 = 1;
/// The maximum number of `nft` processes at once.
const PARALLEL_MAX: usize = 8;

/// Loads all rules.
pub(super) fn load(
    router: &Router,
    plan: &Plan,
    interceptor: &Interceptor,
    names: &[NameSockets],
) -> Result<(), NetworkError> {
    let base = router_rules(router, plan);
    let catch = catch(router, interceptor).map_err(NetworkError::Create)?;
    let own = start(&router.namespace, &format!("{base}{catch}"))?;
    let inside: Vec<_> = router.namespaces.iter().zip(names).collect();
    for batch in inside.chunks(PARALLEL_MAX) {
        let start = |(namespace, sockets): &(&Namespace, &NameSockets)| {
            start(namespace, &container_rules(sockets).map_err(NetworkError::Create)?)
        };
        batch.iter().map(start).collect::<Result<Vec<_>, _>>()?.into_iter().try_for_each(finish)?;
    }
    if let Err(why) = finish(own) {
        finish(start(&router.namespace, &base)?)?;
        eprintln!(
            "hedgerow: the containers reach no other service by name, because this kernel lacks nft_tproxy: {why}"
        );
    }
    Ok(())
}

fn router_rules(router: &Router, plan: &Plan) -> String {
    let (mut egress, mut translate) = (String::new(), String::new());
    // If Docker starts later, its module br_netfilter also applies these rules to the packets inside a network.
    for bridge in router.layout.nets.iter().map(|net| &net.bridge) {
        let _ = writeln!(egress, "iifname {bridge} oifname {bridge} accept");
    }
    for net in router.layout.nets.iter().filter(|net| !net.is_internal) {
        let (bridge, subnet, gateway) = (&net.bridge, net.subnet, net.gateway);
        let _ = writeln!(egress, "iifname {bridge} ip saddr {subnet} oifname {UPLINK} accept");
        // With docker, the gateway is the computer itself.
        let _ = writeln!(translate, "iifname {bridge} ip daddr {gateway} dnat to {BOARD}");
    }
    let first = plan.containers.first().map(|it| &it.container);
    let checked = first
        .and_then(|it| Some((router.layout.hosts.get(router.layout.index_of(&it.name)?)?, it)));
    if let Some((host, container)) = checked
        && let Some((_, ip)) = router.layout.primary_network(host)
    {
        for port in &container.ports {
            let _ = writeln!(
                translate,
                "iifname {UPLINK} ip saddr {BOARD} tcp dport {} dnat to {ip}",
                port.number
            );
        }
    }
    format!(
        "table ip hedgerow {{
            chain replies {{ type filter hook prerouting priority -160; ct mark {MARK} meta mark set {MARK}; }}
            chain clients {{ type filter hook output priority -160; oifname \"net*\" ct state new ct mark set {MARK}; }}
            chain translate {{ type nat hook prerouting priority -100; {translate} }}
            chain hide {{ type nat hook postrouting priority 100; oifname {UPLINK} masquerade; iifname {UPLINK} masquerade; }}
            chain input {{ type filter hook input priority 0; iifname {UPLINK} ct state new drop; }}
            chain forward {{
                type filter hook forward priority 0; policy drop
                ct state established,related accept
                iifname {UPLINK} ct status dnat accept
                {egress}
            }}
        }}\n"
    )
}

/// Redirects all traffic for virtual IPs to the [`Interceptor`]. Unlike `redirect`, `tproxy` keeps the destination of a
/// datagram.
fn catch(router: &Router, interceptor: &Interceptor) -> io::Result<String> {
    let mut rules = String::new();
    for net in &router.layout.nets {
        let (bridge, subnet) = (&net.bridge, net.subnet);
        let own =
            router.layout.hosts.iter().filter_map(|host| router.layout.address_in(host, &net.name));
        let others: Vec<String> =
            own.chain([net.gateway, subnet.broadcast()]).map(|ip| ip.to_string()).collect();
        let others = others.join(", ");
        for (protocol, socket) in interceptor.addresses()? {
            let _ = writeln!(
                rules,
                "iifname {bridge} ip daddr {subnet} ip daddr != {{ {others} }} meta mark != {MARK} ip protocol {protocol} tproxy to {socket}"
            );
        }
    }
    Ok(format!(
        "table ip hedgerow {{\n chain catch {{ type filter hook prerouting priority -150; {rules} }}\n}}\n"
    ))
}

/// The name server does not bind port 53, so that a program in the container can listen on port 53 at all addresses.
fn container_rules((udp, tcp): &NameSockets) -> io::Result<String> {
    Ok(format!(
        "table ip hedgerow {{
            chain names {{
                type nat hook output priority -100
                ip daddr {NAME_SERVER} udp dport 53 dnat to {}
                ip daddr {NAME_SERVER} tcp dport 53 dnat to {}
            }}
        }}\n",
        udp.local_addr()?,
        tcp.local_addr()?
    ))
}

fn start(namespace: &Namespace, rules: &str) -> Result<Child, NetworkError> {
    let mut nft = Command::new("nft");
    nft.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut nft = namespace.enter(|| nft.spawn()).map_err(NetworkError::NftMissing)?;
    let written = nft.stdin.take().map_or(Ok(()), |mut input| input.write_all(rules.as_bytes()));
    written.map(|()| nft).map_err(NetworkError::NftPipe)
}

fn finish(nft: Child) -> Result<(), NetworkError> {
    let output = nft.wait_with_output().map_err(NetworkError::NftPipe)?;
    let stderr =
        String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned();
    if output.status.success() { Ok(()) } else { Err(NetworkError::NftRefused { stderr }) }
}
