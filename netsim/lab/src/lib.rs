//! The lab: real programs behind real NATs, on one computer. It needs root.
//!
//! ```text
//! host ─┬─ router (nftables) ── switch (delay, loss, rate) ── router ── host
//! host ─┘ \____ one site ___/
//! ```
//!
//! Hosts and routers are Linux namespaces without names. No cable leads to the computer's own network. Each
//! namespace ends with this process, also after `kill -9`. The crate does not depend on the mesh: it runs any
//! `hedgerow` program. `docs/develop/lab.md` is the manual.

mod board;
pub mod experiments;
mod folder;
mod host;
mod nat;
mod site;
mod switch;
mod tun;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hedgerow_testkit::{Namespace, skip};

pub use board::{Board, Ping};
pub use host::Host;
pub use nat::Nat;
pub use site::Site;
pub use switch::Link;

use folder::Folder;
use switch::Switch;

/// A switch, which models the internet, and a folder for the files of the hosts.
pub struct Lab {
    switch: Arc<Switch>,
    folder: Arc<Folder>,
}

impl Lab {
    /// Makes a lab without sites.
    ///
    /// # Errors
    /// This computer cannot run a lab. The message says what is missing.
    pub fn new() -> Result<Self> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "the lab needs root, because it makes network namespaces: run it with sudo"
        );
        let probe = Namespace::network()?;
        probe.nft("table ip probe {}").context("the lab needs the package nftables")?;
        probe.within(|| tun::open("probe"))?;
        Ok(Self { switch: Arc::new(Switch::start()?), folder: Arc::new(Folder::new()?) })
    }

    /// Makes a lab for a test. Returns None, with a message, if this computer cannot run one.
    ///
    /// # Panics
    /// Instead of returning None, if [`skip`] does not allow that.
    pub fn or_skip() -> Option<Self> {
        Self::new().inspect_err(|error| skip(&format!("{error:#}"))).ok()
    }

    /// Adds a LAN with a router of this kind and this link to the switch.
    pub fn site(&self, nat: Nat, link: Link) -> Result<Site> {
        Site::new(self.switch.clone(), self.folder.clone(), nat, link)
    }

    /// Drops all packets between these sites and the other sites, until [`Lab::heal`].
    pub fn partition(&self, apart: &[&Site]) {
        self.switch.partition(&apart.iter().map(|site| site.port()).collect::<Vec<_>>());
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.switch.partition(&[]);
    }

    /// A folder that all hosts see. It is removed with the lab.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }
}

/// Polls until `condition` is true, and returns how long that took.
///
/// # Errors
/// `timeout` has passed.
pub fn until(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> bool,
) -> Result<Duration> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < timeout, "not within {timeout:?}: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(start.elapsed())
}
