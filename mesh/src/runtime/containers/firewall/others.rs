//! Accept rules in the firewalls of other programs. A drop in any table is final, so an accept in Hedgerow's table is
//! not enough.

use std::fs;

use super::program::run;
use super::ruleset::{Ruleset, Table};
use super::{FirewallError, VETH_PREFIX, legacy};

/// Docker and ufw drop forwarded packets in this table, if iptables uses nftables.
pub(super) const IPTABLES: Table<'static> = ("ip", "filter");
pub(super) const FORWARD: &str = "FORWARD";
pub(super) const FIREWALLD: Table<'static> = ("inet", "firewalld");
/// Our rules, as `iptables -S` prints them.
const RULES: [&str; 2] =
    ["-i hedge-+ -j ACCEPT", "-o hedge-+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"];
/// A zone of our own would need a reload, which discards what others have set at run time.
const ZONE: &str = "--zone=trusted";

/// Adds the accept rules that are missing. Returns whether something has changed. Without `rules`, which `nft` may fail
/// to list, each firewall program is queried.
pub(super) fn open(rules: Option<&Ruleset>) -> Result<bool, FirewallError> {
    let changed = set_iptables(rules, &RULES);
    let runs = || run("firewall-cmd", &["--state"]).is_ok();
    let needs_zone = rules.map_or_else(runs, |rules| rules.has(FIREWALLD)) && !has_zone(rules);
    if needs_zone {
        run("firewall-cmd", &[ZONE, &format!("--add-interface={VETH_PREFIX}+")])?;
    }
    Ok(changed? || needs_zone)
}

pub(super) fn close(rules: Option<&Ruleset>) -> Result<(), FirewallError> {
    let changed = set_iptables(rules, &[]);
    if has_zone(rules) {
        run("firewall-cmd", &[ZONE, &format!("--remove-interface={VETH_PREFIX}+")])?;
    }
    changed.map(drop)
}

/// Whether the older iptables, which nftables knows nothing of, has this table.
pub(super) fn has_legacy_table(name: &str) -> bool {
    let names = fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    names.is_ok_and(|names| names.lines().any(|line| line == name))
}

/// An administrator may have chosen another zone for the veth interfaces.
fn has_zone(rules: Option<&Ruleset>) -> bool {
    let Some(rules) = rules else {
        return run("firewall-cmd", &[&format!("--get-zone-of-interface={VETH_PREFIX}+")]).is_ok();
    };
    rules.rules_of(FIREWALLD).any(|rule| rule.mentions(&format!("\"{VETH_PREFIX}*\"")))
}

/// Leaves exactly these of Hedgerow's rules in each iptables that is in use.
fn set_iptables(rules: Option<&Ruleset>, wanted: &[&str]) -> Result<bool, FirewallError> {
    let in_use = [
        (
            "iptables-nft",
            rules.is_none_or(|it| it.chains_of(IPTABLES).any(|chain| chain.name == FORWARD)),
        ),
        ("iptables-legacy", has_legacy_table("filter")),
    ];
    let mut changed = false;
    for (program, _) in in_use.into_iter().filter(|(_, is_used)| *is_used) {
        let list = |program| Some((program, run(program, &["-w", "-S", FORWARD]).ok()?));
        // The table may have been written with `nft`. If it drops, it is named as an obstacle.
        let Some((program, listed)) = list(program).or_else(|| list("iptables")) else { continue };
        let has =
            |rule: &str| listed.lines().any(|it| it.strip_prefix("-A FORWARD ") == Some(rule));
        let missing = wanted.iter().filter(|rule| !has(rule)).map(|rule| ("-I", rule));
        let surplus =
            RULES.iter().chain(&legacy::RULES).filter(|it| has(it) && !wanted.contains(it));
        for (action, rule) in missing.chain(surplus.map(|rule| ("-D", rule))) {
            let words: Vec<&str> =
                ["-w", action, FORWARD].into_iter().chain(rule.split(' ')).collect();
            run(program, &words)?;
            changed = true;
        }
    }
    Ok(changed)
}
