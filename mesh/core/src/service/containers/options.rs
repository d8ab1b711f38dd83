//! Settings of a container that a board of 0.3.0 may ignore.
//!
//! That release accepts them in a compose file, so such a file must keep running in a mesh with its boards. They refuse a
//! field that they do not know, but they skip an unknown name in [`Container::cap_drop`]. So the options travel there, as one
//! entry with JSON.
//!
//! This release refuses an option that it does not understand. Boards of wire version 4 do not, so a new option or value
//! must raise [`ServiceSpec::wire_version`](crate::service::spec::ServiceSpec::wire_version).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Container, ContainerHealth, ContainerPort, ContainersError, Rights, Source, is_false};
use crate::service::networks::{Attachment, Binding};

/// The entry begins with this. The names of capabilities are in upper case.
const PREFIX: &str = "options=";

/// Settings of a container that older boards ignore.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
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
    /// Whether the container gets an init process, which forwards signals and reaps zombies.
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
    /// A `healthcheck` without a command. Its values other than 0 replace those of the image's check.
    ///
    /// It raises no wire version: boards of version 4 accept such a file and ignore these values, so it must keep running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_health: Option<ContainerHealth>,
    /// The name of its AppArmor profile, or `unconfined`. Empty: the default. For None, see
    /// [`Container::may_conflict_with_apparmor`].
    ///
    /// It raises no wire version: boards of version 4 accept such a file, and give no container a profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apparmor: Option<String>,
    /// What it may do on its socket for topics, queues, maps and leaders. Empty: it has no such socket.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Rights::is_empty")]
    pub messaging: Rights,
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
    /// The mode with this name in `mount` and compose.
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
    /// The options that this release understands. [`Containers::parse`](super::Containers::parse) refuses a container that
    /// has others.
    pub fn options(&self) -> Options {
        self.parse_options().unwrap_or_else(|_| {
            let entries = self.option_entries();
            let objects = entries.filter_map(|it| serde_json::from_str::<Map<_, _>>(it).ok());
            let mut known: Map<String, Value> = objects.flatten().collect();
            known.retain(|key, value| Options::deserialize(json!({ key: value })).is_ok());
            Options::deserialize(Value::Object(known)).unwrap_or_default()
        })
    }

    /// Whether its settings allow something that the default AppArmor profile denies: mounts, or access to the board's
    /// processes, kernel settings or D-Bus.
    ///
    /// Releases up to 0.3.1 did not store `apparmor:unconfined`. So such a container gets a profile only if
    /// [`Options::apparmor`] is set. Other containers need no option, so their orders stay the same.
    pub fn may_conflict_with_apparmor(&self) -> bool {
        const GUARDED: [&str; 4] = ["/proc/", "/sys/", "/run/dbus/", "/var/run/dbus/"];
        let is_guarded = |source: &Source| {
            let Source::Board(path) = source else { return false };
            let path = format!("{}/", path.trim_end_matches('/'));
            GUARDED.iter().any(|it| it.starts_with(&path) || path.starts_with(it))
        };
        let allows_mounts = |name: &String| {
            matches!(name.to_uppercase().trim_start_matches("CAP_"), "ALL" | "SYS_ADMIN")
        };
        let Options { no_seccomp, no_masks, .. } = self.options();
        no_seccomp
            || no_masks
            || self.cap_add.iter().any(allows_mounts)
            || self.mounts.iter().any(|it| is_guarded(&it.source))
    }

    /// All options, or an error that names the first unknown key or value.
    pub(super) fn parse_options(&self) -> Result<Options, ContainersError> {
        let refuse = |why| ContainersError::Options { container: self.name.clone(), why };
        let mut entries = self.option_entries();
        let Some(json) = entries.next() else { return Ok(Options::default()) };
        if entries.next().is_some() {
            return Err(refuse("two sets of options".to_owned()));
        }
        serde_json::from_str(json).map_err(|error| {
            // serde lists all known keys. That would push the advice out of a message with a length limit.
            let text = error.to_string();
            refuse(text.split_once(", expected").map_or(&*text, |(cause, _)| cause).to_owned())
        })
    }

    fn option_entries(&self) -> impl Iterator<Item = &str> {
        self.cap_drop.iter().filter_map(|entry| entry.strip_prefix(PREFIX))
    }

    /// Changes its [`Options`]. The default ones leave no trace in the specification. A container with an unknown option
    /// stays unchanged, so that it is still refused.
    pub fn change_options(&mut self, change: impl FnOnce(&mut Options)) {
        let Ok(mut options) = self.parse_options() else { return };
        change(&mut options);
        self.cap_drop.retain(|entry| !entry.starts_with(PREFIX));
        if options != Options::default() {
            let json = serde_json::to_string(&options).expect("all keys are texts");
            self.cap_drop.insert(format!("{PREFIX}{json}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::base::id::CellId;
    use crate::service::containers::{Containers, VOLUMES};
    use crate::service::order::Action;
    use crate::service::order::samples::{order, spec, ticket};
    use crate::trust::ticket::Role;

    /// Options of a later release. In each one, the unknown key or value is `future`.
    const UNKNOWN: [&str; 5] = [
        r#""future":true"#,
        r#""propagation":{"/mnt":"future"}"#,
        r#""networks":{"back":{"future":1}}"#,
        r#""bindings":[{"name":"a","port":1,"protocol":"future"}]"#,
        r#""bindings":[{"name":"a","port":1,"protocol":"tcp","future":1}]"#,
    ];

    fn container(option: &str) -> Container {
        let entry = format!(r#"{PREFIX}{{"no_network":true,{option},"docker_api":["/sock"]}}"#);
        Container { name: "db".to_owned(), cap_drop: [entry].into(), ..Container::default() }
    }

    fn verify_order(container: Container) -> Result<(), String> {
        let all = Containers { containers: vec![container], ..Containers::default() };
        let mut spec = spec();
        spec.state = Some(Text::capped(VOLUMES));
        spec.later.containers = Text::capped(&json!(all).to_string());
        let (signed, root) = (order(1, Action::Run(Box::new(spec))), ticket(Role::Operator).root);
        signed.verify(&root, CellId::default()).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn an_order_with_an_unknown_option_is_refused() {
        assert_eq!(verify_order(container(r#""tty":true"#)), Ok(()));
        for option in UNKNOWN {
            let error = verify_order(container(option)).unwrap_err();
            assert!(error.contains("`db`") && error.contains("`future`): update"), "{error}");
        }
    }

    #[test]
    fn a_second_set_of_options_is_refused() {
        let mut container = container(r#""tty":true"#);
        container.cap_drop.insert(format!("{PREFIX}{{}}"));
        assert!(verify_order(container).unwrap_err().contains("two sets"));
    }

    #[test]
    fn an_unknown_option_resets_no_other_option() {
        for option in UNKNOWN {
            let options = container(option).options();
            assert!(options.no_network && options.docker_api.contains("/sock"), "{option}");
        }
    }

    #[test]
    fn changing_the_options_does_not_drop_an_unknown_one() {
        let mut container = container(UNKNOWN[0]);
        container.change_options(|options| options.tty = true);
        assert!(verify_order(container).is_err());
    }
}
