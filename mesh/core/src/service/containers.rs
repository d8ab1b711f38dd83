//! The containers of a service, as a compose file or a service file describes them. They run on one board, under one lease,
//! and their volumes are the state of the service.
//!
//! A specification contains this as JSON, because a list of structs can get no new fields in the wire format: there,
//! only the last field of a message can grow. Unknown fields are an error: a board that does not know a setting must
//! not run the containers without it.

mod options;
mod rights;
mod shared_env;

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::options::{Options, Propagation};
#[doc(hidden)]
pub use self::rights::{Right, Rights, RightsError};
pub(crate) use self::shared_env::has_shared_env;
use self::shared_env::{EXPANDED_BYTES_MAX, SharedForm};
use super::networks::NETWORKS_MAX;
use crate::base::id::NodeId;

/// The largest description, bytes.
pub const CONTAINERS_BYTES_MAX: usize = 96 * 1024;
/// The most containers of one service.
pub const CONTAINERS_MAX: usize = 64;
/// The command of a service with containers.
pub const COMMAND: &str = "@containers";
/// The state folder of a service with containers. It has one folder for each volume.
pub const VOLUMES: &str = "volumes";
/// Among the seeds, the name of a volume with this ending names the archive of its last edits. It needs wire version 5.
#[doc(hidden)]
pub const EDITS: &str = "/edits";
/// A container with this label is prepared, but not started. It is the only label that is not encrypted.
pub const STOPPED: &str = "hedgerow.stopped";
/// A container with this label restarts with the containers that its value lists, with commas between them.
#[doc(hidden)]
pub const RESTARTS_WITH: &str = "hedgerow.restarts_with";
/// Roughly the longest time until a container in a crash loop ends its service.
pub const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// The least time that a container of a compose file has to pass its health check. Docker stops no container for its check,
/// so authors do not allow for a database that sets itself up on a slow board.
pub const START_MS_MIN: u64 = 120_000;
/// The time that docker gives a container to end.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The most time that all containers of a service get to end.
const STOP_GRACE_MAX: Duration = Duration::from_secs(600);

/// All containers of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Containers {
    /// The containers, in any order.
    pub containers: Vec<Container>,
    /// Texts in volumes, such as a configuration: `config/mosquitto.conf` is a file in the volume `config`. A file is written
    /// before the first start, and again when the specification has another text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
    /// The files with which volumes begin, by the name of the volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub seeds: BTreeMap<String, Seed>,
    /// The credentials for private images.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: Logins,
    /// Whether the memory of the containers is a part of the state, too: another board continues in the middle of their work.
    #[serde(default, skip_serializing_if = "is_false")]
    pub memory: bool,
    /// Whether the writable layers are a part of the state: the files that containers write beside their volumes. With
    /// `memory`, they always are.
    #[serde(default, skip_serializing_if = "is_false")]
    pub disk: bool,
}

/// One container.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The name, by which the other containers reach it.
    pub name: String,
    /// The image.
    pub image: Image,
    /// Replaces the image's entry point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// Environment variables, beside those of the image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The folder in which the program starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// `user` or `user:group`, by name or number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Further names by which the other containers reach it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The name that the container has for itself. None: its `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// What is mounted in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<Mount>,
    /// The ports that clients outside of the service can reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ContainerPort>,
    /// The containers that start first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<After>,
    /// What happens when it ends.
    #[serde(default)]
    pub restart: RestartContainer,
    /// Whether it uses the network of the board and has none of its own.
    #[serde(default, skip_serializing_if = "is_false")]
    pub host_network: bool,
    /// Whether it may do everything that root may do on the board.
    #[serde(default, skip_serializing_if = "is_false")]
    pub privileged: bool,
    /// Capabilities beside the usual ones, such as `NET_ADMIN`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_add: BTreeSet<String>,
    /// Capabilities that it does not get. `ALL` removes all usual ones. One entry may hold its [`Options`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_drop: BTreeSet<String>,
    /// Whether programs such as `sudo` cannot give it further rights.
    #[serde(default, skip_serializing_if = "is_false")]
    pub no_new_privileges: bool,
    /// Devices of the board.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Further groups of the user, by name or number.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Whether it may write only into its mounts.
    #[serde(default, skip_serializing_if = "is_false")]
    pub read_only: bool,
    /// The size of `/dev/shm`, bytes. 0: 64 MiB.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub shm_bytes: u64,
    /// The most memory, bytes. 0: no limit of its own.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u64,
    /// The most processor time, in thousandths of a core. 0: no limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub millicores: u64,
    /// The most processes and threads. 0: no limit of its own.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pids: u64,
    /// Kernel settings of its network and its shared memory, such as `net.core.somaxconn`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Limits of its processes, such as `nofile`: the soft one and the hard one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, (u64, u64)>,
    /// Further names and their addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<String, String>,
    /// Its name servers. Empty: those of the board.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<IpAddr>,
    /// The signal that asks it to end. None: that of the image, or `SIGTERM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// The time from the stop signal until the container is killed, milliseconds. 0: ten seconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stop_grace_ms: u64,
    /// The health check. None: the check of the image is used if [`is_awaited`], and otherwise only in updates and drills.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<ContainerHealth>,
}

/// An image.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Image {
    /// Its name for people, and where it comes from: `redis:7`.
    pub name: String,
    /// The digest of its manifest, or of the list with one manifest for each kind of processor: `sha256:…`. So all boards run
    /// the same image, whatever the name means by then.
    pub digest: String,
}

/// A user and a password for each registry.
pub type Logins = BTreeMap<String, (String, String)>;

/// An archive of files. Boards get it from each other like a part of an image.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seed {
    /// Its digest: `sha256:…`.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
    /// The board that has packed the archive. Only that board is asked, because each member that learns the digest can
    /// fetch the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packer: Option<NodeId>,
}

/// Something that is mounted in a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    /// Where it is in the container, an absolute path.
    pub target: String,
    /// What it is.
    pub source: Source,
    /// Whether the container may only read it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub read_only: bool,
}

/// What is mounted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// A volume: part of the state, and copied to the standby. `config/mosquitto.conf` is a file or folder in the volume
    /// `config`.
    Volume(String),
    /// A file or folder of the board, the same path on each board. It is not copied.
    Board(String),
    /// Memory of this size in bytes, empty at each start. 0: half of the board's memory at most.
    Tmpfs(u64),
}

impl Source {
    /// The name of the volume that contains this source.
    pub fn volume(&self) -> Option<&str> {
        let Self::Volume(path) = self else { return None };
        path.split('/').next()
    }

    /// Whether the source may be missing on a board. Many compose files mount the time zone, and new systems lack its
    /// files.
    pub fn is_optional(&self) -> bool {
        matches!(self, Self::Board(path) if path == "/etc/timezone" || path == "/etc/localtime")
    }
}

/// A port of a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContainerPort {
    /// The name of the port in the specification.
    pub name: String,
    /// The number on which the program in the container listens.
    pub number: u16,
}

/// A container that starts first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct After {
    /// Its name.
    pub container: String,
    /// What is waited for.
    pub until: Until,
}

/// What a container waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Until {
    /// The other one has started.
    #[default]
    Started,
    /// The other one is healthy.
    Healthy,
    /// The other one has ended without an error.
    Done,
}

/// What happens when a container ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartContainer {
    /// It is started again.
    #[default]
    Always,
    /// The container is restarted, unless it has ended without an error.
    OnFailure,
    /// The container is not restarted. The other containers keep running.
    No,
}

/// A device of the board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Device {
    /// Its path on the board.
    pub board: String,
    /// Its path in the container.
    pub container: String,
    /// Some of `r`, `w` and `m`.
    pub rights: String,
}

/// How to find out whether a container works: a program in it ends with 0.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContainerHealth {
    /// The program and its arguments. Empty: the container is not checked, although its image says how.
    pub command: Vec<String>,
    /// The time between two checks, milliseconds.
    pub every_ms: u64,
    /// The most time of one check, milliseconds.
    pub timeout_ms: u64,
    /// This number of failures in a row means that it does not work.
    pub retries: u32,
    /// Failures do not count during this time after the start, milliseconds.
    pub start_ms: u64,
}

/// The times of docker, with [`START_MS_MIN`].
impl Default for ContainerHealth {
    fn default() -> Self {
        Self {
            command: Vec::new(),
            every_ms: 30_000,
            timeout_ms: 30_000,
            retries: 3,
            start_ms: START_MS_MIN,
        }
    }
}

/// Why the containers cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContainersError {
    /// A newer version of Hedgerow has written them, or they are damaged.
    #[error("the containers of the service cannot be read ({0}): is this board up to date?")]
    Unreadable(String),
    /// There is none, or there are too many.
    #[error("a service with containers has 1 to {CONTAINERS_MAX} of them, not {0}")]
    Count(usize),
    /// The description is too long for an order.
    #[error(
        "the description of the containers has {0} bytes, but at most {CONTAINERS_BYTES_MAX} are allowed. Move long variables, commands and inline configs into files and mount those, or split the project"
    )]
    TooLong(usize),
    /// A name is empty, a duplicate, or not a valid host name.
    #[error(
        "`{0}` cannot be the name of a container: use each name once, with letters, digits, `-`, `_` and `.`"
    )]
    Name(String),
    /// A volume's name would lead out of the state folder.
    #[error("`{0}` cannot be the name of a volume: use letters, digits, `-`, `_` and `.`")]
    Volume(String),
    /// A container depends on a missing container, or the dependencies form a cycle.
    #[error("the container `{0}` waits for containers that never start")]
    Circle(String),
    /// A container shares the network of one that has none of its own.
    #[error(
        "the container `{0}` shares the network of a container that the service lacks, or that shares one itself"
    )]
    NetworkOf(String),
    /// The containers are in too many networks.
    #[error("the containers of a service are in {NETWORKS_MAX} networks at most, not {0}")]
    Networks(usize),
    /// A container has an option, or a value of an option, from a later release.
    #[error(
        "the container `{container}` has an option that this version of Hedgerow does not understand ({why}): update Hedgerow on all boards"
    )]
    Options {
        /// The name of the container.
        container: String,
        /// The key or value that is not understood.
        why: String,
    },
}

impl Containers {
    /// Reads what [`Containers::to_json`] has written.
    ///
    /// # Errors
    /// They cannot be run.
    pub fn parse(json: &str) -> Result<Self, ContainersError> {
        let all: Self = if has_shared_env(json) {
            serde_json::from_str::<SharedForm>(json).map_err(unreadable)?.expand()?
        } else {
            serde_json::from_str(json).map_err(unreadable)?
        };
        all.check().map(|()| all)
    }

    /// The text form, as it is stored in a specification.
    ///
    /// # Errors
    /// They cannot be run, or are too long.
    pub fn to_json(&self) -> Result<String, ContainersError> {
        self.check()?;
        let mut json = serde_json::to_string(self).map_err(unreadable)?;
        if (CONTAINERS_BYTES_MAX + 1..=EXPANDED_BYTES_MAX).contains(&json.len()) {
            json = serde_json::to_string(&SharedForm::of(self.clone())).map_err(unreadable)?;
        }
        match json.len() {
            0..=CONTAINERS_BYTES_MAX => Ok(json),
            length => Err(ContainersError::TooLong(length)),
        }
    }

    /// The containers without the places where people write passwords: environments, commands, labels and files. The master needs no
    /// more than this.
    #[must_use]
    pub fn outline(mut self) -> Self {
        self.files.clear();
        self.logins.clear();
        // Each member that knows the digest of an archive can fetch it.
        self.seeds.clear();
        for container in &mut self.containers {
            container.env.clear();
            if !container.options().labels.is_empty() {
                container.change_options(|options| options.labels.retain(|it, _| it == STOPPED));
            }
            (container.entrypoint, container.command) = (None, None);
            container.health.iter_mut().for_each(|health| health.command.clear());
        }
        self
    }

    /// The containers in the order in which they start.
    pub fn in_order(&self) -> Vec<&Container> {
        let mut order: Vec<&Container> = Vec::new();
        while order.len() < self.containers.len() {
            let started = |name: &str| order.iter().any(|it| it.name == name);
            let ready = |it: &&Container| {
                !started(&it.name) && it.after.iter().all(|first| started(&first.container))
            };
            let Some(next) = self.containers.iter().find(ready) else { break };
            order.push(next);
        }
        order
    }

    /// The longest time from a start until a container that does not work has ended the service, milliseconds. The container
    /// itself is started again first.
    pub(super) fn noticed_after_ms(&self) -> u32 {
        // Only the board of the service knows the times in an image.
        let usual = ContainerHealth::default();
        let checks = self.containers.iter().filter_map(|it| {
            it.health.as_ref().or(is_awaited(&self.containers, it).then_some(&usual))
        });
        let longest = checks.map(|health| {
            let round = health.every_ms.saturating_add(health.timeout_ms);
            health.start_ms.saturating_add(round.saturating_mul(health.retries.into()))
        });
        let run = Duration::from_millis(longest.max().unwrap_or(0)) + stop_grace(&self.containers);
        u32::try_from((ENDS_WITHIN + run * 2).as_millis()).unwrap_or(u32::MAX)
    }

    /// Whether a container may write into this volume.
    pub fn can_write(&self, volume: &str) -> bool {
        let mut mounts = self.containers.iter().flat_map(|container| &container.mounts);
        mounts.any(|mount| !mount.read_only && mount.source.volume() == Some(volume))
    }

    fn check_networks(&self) -> Result<(), ContainersError> {
        let mut networks = BTreeSet::new();
        for container in &self.containers {
            let Options { network_of, networks: own, .. } = container.options();
            networks.extend(own.into_keys());
            let has_own = |name: String| {
                self.containers
                    .iter()
                    .any(|it| it.name == name && it.options().network_of.is_none())
            };
            if !network_of.is_none_or(has_own) {
                return Err(ContainersError::NetworkOf(container.name.clone()));
            }
        }
        match networks.len() {
            0..=NETWORKS_MAX => Ok(()),
            count => Err(ContainersError::Networks(count)),
        }
    }

    fn check(&self) -> Result<(), ContainersError> {
        if !(1..=CONTAINERS_MAX).contains(&self.containers.len()) {
            return Err(ContainersError::Count(self.containers.len()));
        }
        let mut names = BTreeSet::new();
        for container in &self.containers {
            if !is_plain(&container.name) || !names.insert(&container.name) {
                return Err(ContainersError::Name(container.name.clone()));
            }
            container.parse_options()?;
            for mount in &container.mounts {
                if let Source::Volume(name) = &mount.source
                    && !is_in_volume(name)
                {
                    return Err(ContainersError::Volume(name.clone()));
                }
            }
        }
        if let Some(file) =
            self.files.keys().find(|file| !is_in_volume(file) || !file.contains('/'))
        {
            return Err(ContainersError::Volume(file.clone()));
        }
        let is_volume = |key: &str| is_plain(key.strip_suffix(EDITS).unwrap_or(key));
        if let Some(volume) = self.seeds.keys().find(|key| !is_volume(key)) {
            return Err(ContainersError::Volume(volume.clone()));
        }
        self.check_networks()?;
        let order = self.in_order();
        let waits =
            self.containers.iter().find(|it| !order.iter().any(|first| first.name == it.name));
        waits.map_or(Ok(()), |it| Err(ContainersError::Circle(it.name.clone())))
    }
}

impl Container {
    /// The time that it has to end by itself.
    pub fn stop_grace(&self) -> Duration {
        match self.stop_grace_ms {
            0 => STOP_GRACE,
            ms => Duration::from_millis(ms).min(STOP_GRACE_MAX),
        }
    }
}

/// Whether one of the containers waits until `first` is healthy.
pub fn is_awaited<'a>(
    containers: impl IntoIterator<Item = &'a Container>,
    first: &Container,
) -> bool {
    let mut all = containers.into_iter().flat_map(|container| &container.after);
    all.any(|after| after.container == first.name && after.until == Until::Healthy)
}

/// The time that containers have to end by themselves, one after the other.
pub fn stop_grace<'a>(containers: impl IntoIterator<Item = &'a Container>) -> Duration {
    containers.into_iter().map(Container::stop_grace).sum::<Duration>().min(STOP_GRACE_MAX)
}

/// Whether this address belongs to containers, or to the board's end of their veth pairs. The range is the same on
/// every board, and no LAN uses it (RFC 2544): 198.19.0.0/16.
pub fn is_inside(ip: &IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.octets()[..2] == [198, 19])
}

/// Whether this is valid as a folder name and as a host name.
fn is_plain(name: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric();
    name.len() <= 63
        && name.starts_with(word)
        && name.chars().all(|c| word(c) || matches!(c, '-' | '_' | '.'))
}

/// Whether this names a volume, or a path in one.
fn is_in_volume(name: &str) -> bool {
    let (volume, path) = name.split_once('/').unwrap_or((name, "all"));
    let inside = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    is_plain(volume) && path.split('/').all(inside)
}

fn unreadable(error: serde_json::Error) -> ContainersError {
    ContainersError::Unreadable(error.to_string())
}

fn is_false(value: &bool) -> bool {
    !value
}

fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(name: &str, after: &[&str]) -> Container {
        let after =
            after.iter().map(|name| After { container: (*name).to_owned(), until: Until::Started });
        Container { name: name.to_owned(), after: after.collect(), ..Container::default() }
    }

    #[test]
    fn containers_start_in_the_order_in_which_they_wait_for_each_other() {
        let all =
            [container("web", &["db", "cache"]), container("cache", &["db"]), container("db", &[])];
        let all = Containers { containers: all.into(), ..Containers::default() };
        let order: Vec<&str> = all.in_order().iter().map(|it| &*it.name).collect();
        assert_eq!(order, ["db", "cache", "web"]);
        assert_eq!(Containers::parse(&all.to_json().unwrap()), Ok(all));
    }

    #[test]
    fn an_outline_leads_to_no_credentials_and_no_files() {
        let all = Containers {
            logins: [("ghcr.io".into(), ("user".into(), "password".into()))].into(),
            seeds: [("data".into(), Seed { digest: "sha256:1".into(), bytes: 1, packer: None })]
                .into(),
            ..Containers::default()
        };
        assert_eq!(all.outline(), Containers::default());
    }

    #[test]
    fn what_cannot_be_run_is_refused() {
        let refused = |containers: Vec<Container>| {
            Containers { containers, ..Containers::default() }.to_json().unwrap_err()
        };
        assert_eq!(refused(vec![]), ContainersError::Count(0));
        let circle = vec![container("a", &["b"]), container("b", &["a"])];
        assert_eq!(refused(circle), ContainersError::Circle("a".to_owned()));
        let twice = vec![container("a", &[]), container("a", &[])];
        assert_eq!(refused(twice), ContainersError::Name("a".to_owned()));
        let mut leads_out = container("a", &[]);
        let source = Source::Volume("..".to_owned());
        leads_out.mounts.push(Mount { target: "/x".to_owned(), source, read_only: false });
        assert_eq!(refused(vec![leads_out]), ContainersError::Volume("..".to_owned()));
        let newer = r#"{"containers":[{"name":"a","image":{"name":"x","digest":"y"},"gpu":true}]}"#;
        assert!(matches!(Containers::parse(newer), Err(ContainersError::Unreadable(_))));
    }
}
