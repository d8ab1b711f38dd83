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
mod namespace;
mod nat;
mod site;
mod switch;
mod tun;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

pub use board::{Board, Ping};
pub use host::Host;
pub use nat::Nat;
pub use site::Site;
pub use switch::Link;

use folder::Folder;
use namespace::Namespace;
use switch::Switch;

/// A switch, which stands for the internet, and a folder for the files of the hosts.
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
        let trial = Namespace::network()?;
        trial.nft("table ip trial {}").context("the lab needs the package nftables")?;
        trial.within(|| tun::open("trial"))?;
        Ok(Self { switch: Arc::new(Switch::start()?), folder: Arc::new(Folder::new()?) })
    }

    /// Makes a lab for a test. Returns None, with a message, if this computer cannot run one.
    ///
    /// # Panics
    /// Instead of returning None, if root runs the test in CI.
    pub fn or_skip() -> Option<Self> {
        let must = rustix::process::geteuid().is_root()
            && std::env::var_os("CI").is_some_and(|value| value == "true");
        let skip = |error: &anyhow::Error| {
            assert!(!must, "{error:#}");
            eprintln!("SKIPPED: {error:#}; nothing was tested");
        };
        Self::new().inspect_err(skip).ok()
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

/// Asks until `condition` is true, and returns how long that took.
///
/// # Errors
/// `patience` has passed.
pub fn until(
    what: &str,
    patience: Duration,
    mut condition: impl FnMut() -> bool,
) -> Result<Duration> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < patience, "not within {patience:?}: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(start.elapsed())
}
