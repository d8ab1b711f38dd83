//! A host: a computer with its own network, processes and folder.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use hedgerow_testkit::Namespace;

use crate::Site;

/// A computer at a site. Its processes are killed when this value is dropped.
pub struct Host {
    name: String,
    folder: PathBuf,
    address: Ipv4Addr,
    processes: Namespace,
    network: Namespace,
    site: Site,
}

impl Host {
    pub(crate) fn new(site: Site, name: &str, folder: PathBuf) -> Result<Self> {
        fs::create_dir(&folder)
            .with_context(|| format!("cannot make the folder of host {name}"))?;
        let network = Namespace::network()?;
        let address = site.connect(&network)?;
        Ok(Self {
            name: name.to_owned(),
            folder,
            address,
            processes: network.processes()?,
            network,
            site,
        })
    }

    /// The name that the host was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The address on its LAN.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The site where the host is now.
    pub fn site(&self) -> &Site {
        &self.site
    }

    /// A folder for its files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// A command that runs on the host.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.processes.command(program)
    }

    /// Runs `work` in the host's network. Sockets that `work` returns stay in that network.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.network.within(work)
    }

    /// Takes the running host to a site, where it gets a new address.
    pub fn move_to(&mut self, site: &Site) -> Result<()> {
        self.network.ip("link del eth0")?;
        self.address = site.connect(&self.network)?;
        self.site = site.clone();
        Ok(())
    }

    /// Stops all packets from and to the host, or lets them pass again. The host keeps its address.
    pub fn set_silent(&self, is_silent: bool) -> Result<()> {
        self.network.nft(if is_silent { SILENCE } else { "flush ruleset" })
    }

    /// Ends all its processes with SIGKILL.
    pub fn kill_all(&mut self) -> Result<()> {
        self.processes = self.network.processes()?;
        Ok(())
    }

    /// The bytes that its interface has sent, with all headers.
    pub fn sent_bytes(&self) -> Result<u64> {
        let table = fs::read_to_string(format!("/proc/{}/net/dev", self.network.id()))?;
        let row = table.lines().find_map(|line| line.trim().strip_prefix("eth0:"));
        Ok(row.and_then(|row| row.split_whitespace().nth(8)).context("eth0 is gone")?.parse()?)
    }
}

const SILENCE: &str = "table inet silence {
    chain inward { type filter hook prerouting priority 0; iifname eth0 drop; }
    chain outward { type filter hook postrouting priority 0; oifname eth0 drop; }
}";
