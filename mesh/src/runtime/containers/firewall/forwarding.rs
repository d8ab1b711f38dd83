//! The kernel's switch for forwarding, and who has turned it on.
//!
//! Each value but 0 turns forwarding on. Hedgerow writes 2, and Docker, VPNs and administrators write 1. So the value
//! tells whether somebody else wants forwarding, even if they come later. This information lasts exactly as long as the
//! setting does: it survives the agent and a flush of the firewall, and ends with a reboot.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::ruleset::Ruleset;
use super::{FirewallError, VETH_PREFIX, table};

const SWITCH: &str = "/proc/sys/net/ipv4/ip_forward";
/// Has a folder for each interface, with a switch of its own.
const INTERFACES: &str = "/proc/sys/net/ipv4/conf";
const OFF: &str = "0";
const OURS: &str = "2";
const THEIRS: &str = "1";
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

/// The forwarding settings of this network namespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Forwarding {
    value: String,
    /// The interfaces for which somebody else has turned forwarding on, if they have not done so for all.
    pub(super) interfaces: Vec<String>,
}

impl Forwarding {
    pub(super) fn read() -> Self {
        let value = |path: &Path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let mut this = Self { value: value(SWITCH.as_ref()), interfaces: Vec::new() };
        if !this.is_for_others() {
            let is_other =
                |it: &String| !it.starts_with(VETH_PREFIX) && it != "default" && it != "all";
            let all = interfaces().filter(is_other);
            this.interfaces = all.filter(|name| value(&switch_of(name)) == THEIRS).collect();
            this.interfaces.sort();
        }
        this
    }

    pub(super) fn is_off(&self) -> bool {
        self.value == OFF
    }

    pub(super) fn is_ours(&self) -> bool {
        self.value == OURS
    }

    pub(super) fn is_for_others(&self) -> bool {
        !self.is_off() && !self.is_ours()
    }

    /// Release 0.3.0 writes 1, like other programs. If its table is there and nothing else asks for forwarding, that
    /// release has turned forwarding on. Then the value is changed to 2.
    pub(super) fn inherit(rules: &Ruleset) -> Result<(), FirewallError> {
        if !rules.has(table::OLD)
            || !Self::read().is_for_others()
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

    pub(super) fn turn_on(&self) -> Result<(), FirewallError> {
        if !self.is_off() {
            return Ok(());
        }
        // A kernel may accept only 0 and 1.
        self.set(OURS).or_else(|_| self.set(THEIRS)).map_err(FirewallError::Forwarding)
    }

    /// Does nothing if somebody else wants forwarding.
    pub(super) fn turn_off(&self) -> Result<(), FirewallError> {
        if !self.is_ours() {
            return Ok(());
        }
        self.set(OFF).map_err(FirewallError::Forwarding)
    }

    fn set(&self, value: &str) -> io::Result<()> {
        fs::write(SWITCH, value)?;
        // The kernel has copied the value to each interface. One of them may be gone.
        for name in &self.interfaces {
            let _ = fs::write(switch_of(name), THEIRS);
        }
        Ok(())
    }
}

/// Whether containers of any agent run in this network.
pub(super) fn has_veths() -> bool {
    interfaces().any(|name| name.starts_with(VETH_PREFIX))
}

fn interfaces() -> impl Iterator<Item = String> {
    let entries = fs::read_dir(INTERFACES).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

fn switch_of(interface: &str) -> PathBuf {
    Path::new(INTERFACES).join(interface).join("forwarding")
}

/// Whether another program translates addresses, or has rules for forwarded packets.
fn has_rules_of_a_router(rules: &Ruleset) -> bool {
    let mut foreign =
        rules.chains.iter().filter(|it| ![table::OURS, table::OLD].contains(&it.table()));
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
