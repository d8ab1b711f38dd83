//! The kernel's switch for forwarding, and who has turned it on.
//!
//! Each value but 0 turns forwarding on. Hedgerow writes 2, and Docker, VPNs and administrators write 1. So the value
//! tells whether somebody else wants forwarding, even if they come later. This information lasts exactly as long as the
//! setting does: it survives the agent and a flush of the firewall, and ends with a reboot.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{FirewallError, VETH_PREFIX};

pub(super) const SWITCH: &str = "/proc/sys/net/ipv4/ip_forward";
/// Has a folder for each interface, with a switch of its own.
const INTERFACES: &str = "/proc/sys/net/ipv4/conf";
const OFF: &str = "0";
pub(super) const OURS: &str = "2";
const THEIRS: &str = "1";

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
