//! Release 0.3.0 needs this: it leaves a table, rules and forwarding behind, which the agent takes over.

use std::fs;
use std::path::PathBuf;

use super::forwarding::{Forwarding, OURS, SWITCH};
use super::ruleset::{Ruleset, Table};
use super::{FirewallError, VETH_PREFIX, table};

/// Each supervisor of release 0.3.0 writes this table when it starts. Ours does the same for its containers.
pub(super) const TABLE: Table<'static> = ("ip", "hedgerow");
/// The rules of release 0.3.0 in iptables. Ours let its containers through, too.
pub(super) const RULES: [&str; 2] = ["-s 198.19.0.0/16 -j ACCEPT", "-d 198.19.0.0/16 -j ACCEPT"];
/// The files and folders in which a board is configured to forward at boot.
const SETTINGS: [&str; 8] = [
    "/etc/sysctl.conf",
    "/etc/sysctl.d",
    "/run/sysctl.d",
    "/usr/lib/sysctl.d",
    "/etc/ufw/sysctl.conf",
    "/etc/systemd/networkd.conf",
    "/etc/systemd/network",
    "/run/systemd/network",
];
const SETTINGS_FILES_MAX: usize = 256;

/// Release 0.3.0 writes 1 to the switch for forwarding, like other programs. If its table is there and nothing else
/// asks for forwarding, that release has turned forwarding on. Then the value is changed to 2.
pub(super) fn inherit_forwarding(rules: &Ruleset) -> Result<(), FirewallError> {
    if !rules.has(TABLE)
        || !Forwarding::read().is_for_others()
        || table::is_without_guard(rules)
        || has_rules_of_a_router(rules)
        || is_in_settings()
    {
        return Ok(());
    }
    tracing::info!(
        "release 0.3.0 has turned forwarding on, so this board stops routing between its network cards. If it \
         is a router, run `sysctl net.ipv4.ip_forward=1`"
    );
    fs::write(SWITCH, OURS).map_err(FirewallError::Forwarding)
}

/// Whether another program translates addresses, or has rules for forwarded packets.
fn has_rules_of_a_router(rules: &Ruleset) -> bool {
    let mut foreign = rules.chains.iter().filter(|it| ![table::OURS, TABLE].contains(&it.table()));
    super::others::has_legacy_table("nat")
        || foreign.any(|chain| {
            let mut own = rules.rules_of(chain.table()).filter(|rule| rule.chain == chain.name);
            (chain.kind.as_deref() == Some("nat") || chain.filters_forwarding())
                && own.any(|rule| !rule.mentions(VETH_PREFIX) && !rule.mentions("198.19.0.0"))
        })
}

fn is_in_settings() -> bool {
    let files = SETTINGS.iter().flat_map(|place| {
        let inside = fs::read_dir(place).into_iter().flatten().flatten().map(|it| it.path());
        inside.take(SETTINGS_FILES_MAX).chain([PathBuf::from(place)])
    });
    let mut texts = files.filter(|it| it.is_file()).filter_map(|it| fs::read_to_string(it).ok());
    texts.any(|text| text.lines().any(turns_on))
}

/// Whether this line for sysctl or systemd-networkd turns forwarding on.
fn turns_on(line: &str) -> bool {
    let Some((key, value)) = line.split_once('=') else { return false };
    let key = key.trim().trim_start_matches('-').replace('/', ".");
    let is_switch = matches!(&*key, "net.ipv4.ip_forward" | "IPForward" | "IPv4Forwarding")
        || (key.starts_with("net.ipv4.conf.") && key.ends_with(".forwarding"));
    is_switch && !matches!(value.trim(), "0" | "no" | "false" | "off" | "ipv6")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_turn_forwarding_on_are_distinguished_from_comments() {
        for line in ["net.ipv4.ip_forward = 1", "-net/ipv4/conf/all/forwarding=1", "IPForward=yes"]
        {
            assert!(turns_on(line), "{line}");
        }
        for line in
            ["#net.ipv4.ip_forward=1", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=1"]
        {
            assert!(!turns_on(line), "{line}");
        }
    }
}
