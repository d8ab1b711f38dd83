//! Settings of a container that a board of 0.3.0 may ignore.
//!
//! That release accepts them in a compose file, so such a file must keep running in a mesh with its boards. They refuse a
//! field that they do not know, but they skip an unknown name in [`Container::cap_drop`]. So the options travel there, as one
//! entry with JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Container, ContainerPort, is_false};
use crate::service::networks::{Attachment, Binding};

/// The entry begins with this. The names of capabilities are in upper case.
const PREFIX: &str = "options=";

/// Settings of a container that older boards ignore. A board also ignores those that later releases add.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// Whether it may use all system calls.
    #[serde(skip_serializing_if = "is_false")]
    pub no_seccomp: bool,
    /// Whether no part of `/proc` and `/sys` is masked.
    #[serde(skip_serializing_if = "is_false")]
    pub no_masks: bool,
    /// The targets of mounts that do not fill a new volume with the files of the image.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub no_copy: BTreeSet<String>,
    /// The mounts that pass on later mounts, by their target.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub propagation: BTreeMap<String, Propagation>,
    /// The mount options of each tmpfs, by its target: `uid=1000`, `exec`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tmpfs: BTreeMap<String, Vec<String>>,
    /// The targets of those paths of the board that are made as folders if the board lacks them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub create: BTreeSet<String>,
    /// The targets of mounts of docker's socket that get the read-only API in its place.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub docker_api: BTreeSet<String>,
    /// Whether its first process is one that passes on signals and collects ended processes.
    #[serde(skip_serializing_if = "is_false")]
    pub init: bool,
    /// Whether its program gets a terminal.
    #[serde(skip_serializing_if = "is_false")]
    pub tty: bool,
    /// Whether the standard input of its program stays open.
    #[serde(skip_serializing_if = "is_false")]
    pub stdin_open: bool,
    /// Its NIS domain name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domainname: Option<String>,
    /// Its labels, which the Docker API shows. They may hold passwords.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Further ports that the Docker API shows, such as `80/tcp`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub expose: BTreeSet<String>,
    /// Its networks. Empty: the default network of its service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Attachment>,
    /// The container whose network it shares. No board of 0.3.0 gets an order with this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_of: Option<String>,
    /// Whether it has only loopback. No board of 0.3.0 gets an order with this.
    #[serde(skip_serializing_if = "is_false")]
    pub no_network: bool,
    /// The domains in which it looks for short names. Empty: those of the board.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// The options of its resolver. Empty: those of the board.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_options: Vec<String>,
    /// Where its published ports answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bindings: Vec<Binding>,
    /// Its ports that answer on single addresses only. They are no ports of the specification, so 0.3.0 does not open them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bound_ports: Vec<ContainerPort>,
}

/// Which later mounts pass between a source and its container. With `R`, that includes the mounts below the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Propagation {
    /// Into the container.
    Slave,
    /// Into the container.
    RSlave,
    /// Both ways.
    Shared,
    /// Both ways.
    RShared,
}

impl Propagation {
    /// The mode that `mount` and compose call so.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Slave, Self::RSlave, Self::Shared, Self::RShared]
            .into_iter()
            .find(|it| it.name() == name)
    }

    /// Its name for `mount` and compose.
    pub fn name(self) -> &'static str {
        match self {
            Self::Slave => "slave",
            Self::RSlave => "rslave",
            Self::Shared => "shared",
            Self::RShared => "rshared",
        }
    }

    /// Whether mounts also pass out of the container.
    pub fn is_shared(self) -> bool {
        matches!(self, Self::Shared | Self::RShared)
    }
}

impl Container {
    /// Its settings that older boards ignore.
    pub fn options(&self) -> Options {
        let json = self.cap_drop.iter().find_map(|entry| entry.strip_prefix(PREFIX));
        json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// Changes its [`Options`]. The default ones leave no trace in the specification.
    pub fn change_options(&mut self, change: impl FnOnce(&mut Options)) {
        let mut options = self.options();
        change(&mut options);
        self.cap_drop.retain(|entry| !entry.starts_with(PREFIX));
        if options != Options::default() {
            let json = serde_json::to_string(&options).expect("all keys are texts");
            self.cap_drop.insert(format!("{PREFIX}{json}"));
        }
    }
}
