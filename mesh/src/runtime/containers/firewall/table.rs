//! The table `inet hedgerow`.

use super::forwarding::Forwarding;
use super::ruleset::{Ruleset, Table};
use super::{ADDRESSES, FirewallError, VETH_PREFIX, legacy, program};

pub(super) const OURS: Table<'static> = ("inet", "hedgerow");
/// The board's end of every veth interface.
const GATEWAY: &str = "198.19.0.1";
/// The veth interfaces of routers. On the others, containers of release 0.3.0 reach each other through the board.
const ROUTERS: &str = "hedge-r";
/// The chain that keeps the board from routing between its network cards.
const GUARD: &str = "between_cards";
/// The kinds of interfaces of container engines, virtual machines and VPNs.
const VIRTUAL_KINDS: [&str; 3] = ["bridge", "tun", "wireguard"];

/// The text of the table.
pub(super) fn text(forwarding: &Forwarding) -> String {
    let (guard, to_guard) = match forwarding.is_for_others() {
        true => Default::default(),
        false => (guard(&forwarding.interfaces), format!("meta nfproto ipv4 goto {GUARD}")),
    };
    // All veth interfaces have the same address on the board. The kernel drops its own packets to them if it must translate
    // those.
    format!(
        r#"table inet hedgerow {{
            chain postrouting {{
                type nat hook postrouting priority 100
                ip saddr {ADDRESSES} ip saddr != {GATEWAY} oifname != "{VETH_PREFIX}*" masquerade
            }}
            chain to_containers {{
                ct direction reply accept
                ct state related accept
                iifname "{VETH_PREFIX}*" iifname != "{ROUTERS}*" oifname != "{ROUTERS}*" accept
                drop
            }}
            {guard}
            chain forward {{
                type filter hook forward priority 0
                iifname "{VETH_PREFIX}*" tcp flags syn tcp option maxseg size set rt mtu
                oifname "{VETH_PREFIX}*" tcp flags syn tcp option maxseg size set rt mtu
                oifname "{VETH_PREFIX}*" goto to_containers
                iifname "{VETH_PREFIX}*" ip saddr {ADDRESSES} accept
                iifname "{VETH_PREFIX}*" drop
                {to_guard}
            }}
        }}"#
    )
}

/// `forwarders` are interfaces for which somebody else has turned forwarding on.
fn guard(forwarders: &[String]) -> String {
    let kinds =
        VIRTUAL_KINDS.map(|it| format!("meta iifkind {it:?} accept\nmeta oifkind {it:?} accept\n"));
    let is_plain =
        |it: &&String| it.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.@".contains(&it));
    let names = forwarders.iter().filter(is_plain).map(|it| format!("iifname {it:?} accept\n"));
    format!("chain {GUARD} {{\n{}drop\n}}", kinds.into_iter().chain(names).collect::<String>())
}

/// Whether the table was written for a board on which somebody else has turned forwarding on.
pub(super) fn is_without_guard(rules: &Ruleset) -> bool {
    rules.has(OURS) && !rules.chains_of(OURS).any(|chain| chain.name == GUARD)
}

/// Replaces both tables with `text` in one transaction, so no packet sees a partial ruleset.
pub(super) fn replace(text: &str) -> Result<(), FirewallError> {
    // Only a table that exists can be deleted.
    let delete =
        |(family, name)| format!("add table {family} {name}\ndelete table {family} {name}\n");
    program::run("nft", &[&(delete(OURS) + &delete(legacy::TABLE) + text)]).map(drop)
}
