//! The kinds of routers, as rules for nftables. The terms are those of RFC 4787, sections 4.1 and 5.

use std::fmt;

use clap::ValueEnum;

/// What the router of a site does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Nat {
    /// No NAT and no firewall.
    Public,
    /// One outer port for all peers. Everybody may send to that port.
    FullCone,
    /// One outer port for all peers. A peer that was sent to may answer from any port.
    Cone,
    /// One outer port for all peers. A peer may answer only from the port that was sent to.
    PortRestricted,
    /// As port-restricted, but the outer port differs from the inner port.
    PortChanging,
    /// A port-restricted NAT behind a carrier's port-changing NAT.
    Double,
    /// A random outer port for each peer.
    Symmetric,
    /// Only outbound TCP to port 443.
    #[value(name = "tcp-443")]
    Tcp443,
}

impl Nat {
    /// Whether mapping and filtering allow a direct path without guessing ports. A public board listens on port 443.
    pub fn allows_direct(self, other: Self) -> bool {
        match (self.min(other), self.max(other)) {
            (Self::Public, _) => true,
            (_, Self::Tcp443) => false,
            (open, Self::Symmetric) => matches!(open, Self::FullCone | Self::Cone),
            _ => true,
        }
    }

    /// The rules of a router with the interfaces `lan` and `wan`. They replace all earlier rules.
    pub(crate) fn rules(self) -> String {
        let rules = match self {
            Self::Public => return "flush ruleset".into(),
            Self::FullCone => one_port_for_all_peers(1) + &cone(false),
            Self::Cone => one_port_for_all_peers(1) + &cone(true),
            Self::PortRestricted | Self::Double => one_port_for_all_peers(1),
            Self::PortChanging => one_port_for_all_peers(0),
            Self::Symmetric => "add rule lab outward oifname wan masquerade fully-random".into(),
            Self::Tcp443 => one_port_for_all_peers(1) + ONLY_443,
        };
        format!("{CHAINS}{rules}")
    }
}

impl fmt::Display for Nat {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The first `preserved` hosts keep their ports. Each other host has its own range of outer ports: Linux reuses a
/// mapping only while no other host competes for the port.
fn one_port_for_all_peers(preserved: u8) -> String {
    let range = |host: u8| {
        let first = 10_000 + u16::from(host) * 1000;
        format!(
            "add rule lab outward oifname wan ip saddr & 0.0.0.255 == 0.0.0.{} \
             meta l4proto {{ tcp, udp }} masquerade to :{first}-{}\n",
            FIRST_HOST + host,
            first + 999
        )
    };
    (preserved..HOSTS_MAX).map(range).collect::<String>()
        + "add rule lab outward oifname wan masquerade\n"
}

/// Linux lets in only answers. These rules remember each mapping and let other senders use it, too.
fn cone(is_restricted: bool) -> String {
    let rules = |protocol| {
        let filter = match is_restricted {
            true => format!("{protocol} dport . ip saddr @{protocol}_peers"),
            false => String::new(),
        };
        format!(
            "add map lab {protocol}_ports {{ type inet_service : ipv4_addr . inet_service; {EXPIRING} }}
             add set lab {protocol}_peers {{ type inet_service . ipv4_addr; {EXPIRING} }}
             add rule lab sent oifname wan update @{protocol}_peers {{ {protocol} sport . ip daddr }}
             add rule lab sent oifname wan meta l4proto {protocol} ct direction original \
                 update @{protocol}_ports {{ {protocol} sport : ct original ip saddr . ct original proto-src }}
             add rule lab inward iifname wan meta l4proto {protocol} {filter} \
                 dnat ip to {protocol} dport map @{protocol}_ports\n"
        )
    };
    rules("udp") + &rules("tcp")
}

/// The last byte of the address of a site's first host.
pub(crate) const FIRST_HOST: u8 = 2;
/// The number of addresses that a site gives out.
pub(crate) const HOSTS_MAX: u8 = 22;

/// The router drops packets for itself. Otherwise an early packet of a hole punch would occupy the port.
const CHAINS: &str = "flush ruleset
table ip lab {
    chain inward { type nat hook prerouting priority -100; }
    chain own { type filter hook input priority 0; iifname wan drop; }
    chain through { type filter hook forward priority 0; ct state invalid drop; }
    chain outward { type nat hook postrouting priority 100; }
    chain sent { type filter hook postrouting priority 200; }
}
";
const ONLY_443: &str = "add rule lab through oifname wan tcp dport 443 accept
add rule lab through oifname wan drop";
const EXPIRING: &str = "flags dynamic, timeout; timeout 120s; size 65535;";
