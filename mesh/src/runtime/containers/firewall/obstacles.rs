//! Finds the chain of another table that drops the packets of containers.
//!
//! It follows a container's first packet to a computer on the internet, and the reply, through the listed rules. It knows
//! interfaces, addresses and the state of the connection. A rule with any other condition does not apply, unless it lets packets
//! of containers through: then an administrator has thought of them.

use std::fs;
use std::net::Ipv4Addr;

use hedgerow_core::words::plain::clean;
use serde_json::Value;

use super::ruleset::{Chain, Rule, Ruleset};
use super::{VETH_PREFIX, table};
use crate::board::faults::{Fault, as_root};

const VETH: &str = "hedge-r2";
const CONTAINER: &str = "198.19.0.2";
/// An address for documentation (RFC 5737).
const OUTSIDE: &str = "203.0.113.1";
/// The kernel has the same limit.
const JUMPS_MAX: usize = 16;
/// Rules that are read for one packet and one base chain.
const STEPS_MAX: usize = 10_000;

/// Fails with the first chain that drops the packets, among the chains that `filter` accepts.
pub(super) fn check(rules: &Ruleset, filter: impl Fn(&Chain) -> bool) -> Result<(), Fault> {
    let uplink = default_interface().unwrap_or_default();
    let is_foreign = |chain: &&Chain| chain.filters_forwarding() && chain.table() != table::OURS;
    let mut foreign = rules.chains.iter().filter(is_foreign).filter(|chain| filter(chain));
    let Some(chain) = foreign.find(|chain| drops(rules, chain, &uplink)) else { return Ok(()) };
    let (family, table) = chain.table();
    let (table, chain) = (format!("{family} {}", clean(table)), clean(&chain.name));
    let insert = format!("insert rule {table} {chain}");
    Err(Fault {
        is_fatal: false,
        text: format!(
            "containers reach no other computer: the chain `{chain}` of the nftables table `{table}` drops what \
             this board forwards for them. Add two rules to it, also in the file that it comes from"
        ),
        fix: Some(as_root(&format!(
            "nft '{insert} iifname \"{VETH_PREFIX}*\" accept; \
             {insert} oifname \"{VETH_PREFIX}*\" ct state established,related accept'"
        ))),
    })
}

/// The interface of the default route.
fn default_interface() -> Option<String> {
    let routes = fs::read_to_string("/proc/thread-self/net/route").ok()?;
    let mut routes = routes.lines().filter_map(|line| line.split_once('\t'));
    routes.find(|(_, rest)| rest.starts_with("00000000")).map(|(uplink, _)| uplink.to_owned())
}

fn drops(rules: &Ruleset, base: &Chain, uplink: &str) -> bool {
    let rules: Vec<&Rule> = rules.rules_of(base.table()).collect();
    [false, true].into_iter().any(|is_reply| {
        let mut walk = Walk { rules: &rules, uplink, is_reply, steps: 0 };
        walk.chain(&base.name, 0).map_or(base.policy.as_deref() == Some("drop"), |passes| !passes)
    })
}

/// One packet that traverses one table.
struct Walk<'a> {
    rules: &'a [&'a Rule],
    uplink: &'a str,
    is_reply: bool,
    steps: usize,
}

enum Verdict<'a> {
    Accept,
    Drop,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

impl<'a> Walk<'a> {
    /// Whether the packet passes. None: the chain does not decide.
    fn chain(&mut self, name: &str, jumps: usize) -> Option<bool> {
        for rule in self.rules.iter().filter(|rule| rule.chain == name) {
            self.steps += 1;
            if self.steps > STEPS_MAX || jumps > JUMPS_MAX {
                return Some(true);
            }
            match self.rule(rule) {
                None => {}
                Some(Verdict::Accept) => return Some(true),
                Some(Verdict::Drop) => return Some(false),
                Some(Verdict::Return) => return None,
                Some(Verdict::Goto(next)) => return self.chain(next, jumps + 1),
                Some(Verdict::Jump(next)) => {
                    if let Some(passes) = self.chain(next, jumps + 1) {
                        return Some(passes);
                    }
                }
            }
        }
        None
    }

    fn rule(&self, rule: &'a Rule) -> Option<Verdict<'a>> {
        let (mut is_sure, mut is_for_containers) = (true, false);
        for part in &rule.expr {
            let mut part = part;
            if let Some(test) = part.get("match") {
                let own = self.value_of(&test["left"]);
                let is_equal = test["op"] == "==" || test["op"] == "in";
                let fits = own.filter(|_| is_equal || test["op"] == "!=");
                match fits.and_then(|own| contains(&test["right"], own)) {
                    Some(fits) if fits != is_equal => return None,
                    fits => is_sure &= fits.is_some(),
                }
                is_for_containers |= is_equal && matches!(own, Some(VETH | CONTAINER));
            } else if let Some(map) = part.get("vmap") {
                let own = self.value_of(&map["key"])?;
                let mut pairs = map["data"]["set"].as_array()?.iter();
                part = &pairs.find(|pair| contains(&pair[0], own) == Some(true))?[1];
            }
            match verdict(part) {
                Some(Verdict::Drop) => return is_sure.then_some(Verdict::Drop),
                Some(verdict) => return (is_sure || is_for_containers).then_some(verdict),
                None => is_sure &= part.get("xt").is_none() && part.get("limit").is_none(),
            }
        }
        None
    }

    /// What the packet has for the left side of a comparison.
    fn value_of(&self, left: &Value) -> Option<&'a str> {
        let pick = |first, reply| Some(if self.is_reply { reply } else { first });
        let address = Some(&left["payload"]).filter(|it| it["protocol"] == "ip");
        let key = left["meta"]["key"].as_str().or(left["ct"]["key"].as_str());
        match key.or_else(|| address?["field"].as_str())? {
            "iif" | "iifname" => pick(VETH, self.uplink),
            "oif" | "oifname" => pick(self.uplink, VETH),
            "saddr" => pick(CONTAINER, OUTSIDE),
            "daddr" => pick(OUTSIDE, CONTAINER),
            "state" => pick("new", "established"),
            "nfproto" => Some("ipv4"),
            _ => None,
        }
    }
}

fn verdict(part: &Value) -> Option<Verdict<'_>> {
    let (name, details) = part.as_object()?.iter().next()?;
    match name.as_str() {
        "accept" => Some(Verdict::Accept),
        "drop" | "reject" => Some(Verdict::Drop),
        "xt" if details["name"] == "REJECT" => Some(Verdict::Drop),
        "return" => Some(Verdict::Return),
        "jump" => details["target"].as_str().map(Verdict::Jump),
        "goto" => details["target"].as_str().map(Verdict::Goto),
        _ => None,
    }
}

/// Whether the right side of a comparison contains a value. None: that is unknown, as for a named set.
fn contains(right: &Value, own: &str) -> Option<bool> {
    if let Some(text) = right.as_str() {
        let fits = text.strip_suffix('*').map_or(text == own, |start| own.starts_with(start));
        return (!text.starts_with('@')).then_some(fits);
    }
    if let Some(all) = right.as_array().or(right["set"].as_array()) {
        return Some(all.iter().any(|one| contains(one, own) == Some(true)));
    }
    let number = |text: &str| text.parse::<Ipv4Addr>().ok().map(|ip| u64::from(ip.to_bits()));
    let (own, end) = (number(own)?, |end: usize| number(right["range"][end].as_str()?));
    match right.get("prefix") {
        Some(prefix) => {
            let free = 32_u64.checked_sub(prefix["len"].as_u64()?)?;
            Some(number(prefix["addr"].as_str()?)? >> free == own >> free)
        }
        None => Some((end(0)?..=end(1)?).contains(&own)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Whether a base chain with this policy and these rules drops. The chain `closed` rejects all.
    fn is_obstacle(policy: &str, rules: &[Value]) -> bool {
        let rule = |chain: &str, expr: &Value| json!({ "rule": { "family": "inet", "table": "t", "chain": chain, "expr": expr } });
        let base = json!({ "chain": { "family": "inet", "table": "t", "name": "base", "policy": policy } });
        let mut all = vec![base, rule("closed", &json!([{ "reject": null }]))];
        all.extend(rules.iter().map(|expr| rule("base", expr)));
        let rules = Ruleset::parse(&json!({ "nftables": all }).to_string()).unwrap();
        drops(&rules, &rules.chains[0], "eth0")
    }

    fn test(left: Value, right: Value) -> Value {
        json!({ "match": { "op": "==", "left": left, "right": right } })
    }

    #[test]
    fn a_chain_is_an_obstacle_unless_it_lets_the_first_packet_and_its_reply_through() {
        let (accept, drop) = (json!({ "accept": null }), json!({ "drop": null }));
        let meta = |key: &str, name: &str| test(json!({ "meta": { "key": key } }), json!(name));
        let field = |protocol: &str, field: &str| json!({ "payload": { "protocol": protocol, "field": field } });
        let from = |start: &str| {
            test(field("ip", "saddr"), json!({ "prefix": { "addr": start, "len": 16 } }))
        };
        let port = test(field("tcp", "dport"), json!(443));
        let states = json!({ "set": [["invalid", drop], ["established", accept]] });
        let replies = json!([{ "vmap": { "key": { "ct": { "key": "state" } }, "data": states } }]);

        assert!(is_obstacle("drop", &[]));
        assert!(is_obstacle("accept", &[json!([{ "jump": { "target": "closed" } }])]));
        assert!(is_obstacle("drop", &[json!([meta("iifname", "hedge-*"), accept])]), "no reply");
        assert!(!is_obstacle("accept", &[json!([port, drop]), json!([from("10.0.0.0"), drop])]));
        for (first, passes) in [
            (json!([meta("iifname", "hedge-*"), accept]), true),
            (json!([meta("iifname", "hedge-*"), port, accept]), true),
            (json!([meta("iifname", "@trusted"), accept]), true),
            (json!([meta("oifname", "eth0"), accept]), true),
            (json!([from("198.19.0.0"), accept]), true),
            (json!([from("198.18.0.0"), accept]), false),
            (json!([meta("iifname", "docker0"), accept]), false),
            (json!([port, accept]), false),
        ] {
            assert_eq!(is_obstacle("drop", &[replies.clone(), first.clone()]), !passes, "{first}");
        }
    }
}
