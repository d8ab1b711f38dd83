//! The specification of a service, as an operator writes it in a service file.

mod legacy;
mod variables;

use core::net::IpAddr;
use core::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

#[doc(hidden)]
pub use self::variables::{EnvTooLarge, LARGE_ENV};
use super::address::{AddressError, FLOATING_MAX, FloatingAddress};
use super::containers::{
    CONTAINERS_BYTES_MAX, Containers, ContainersError, VOLUMES, has_shared_env, stop_grace,
};
use super::exit::Exit;
pub use super::fsync::Fsync;
use super::health::{Health, HealthError};
use super::job::{Job, JobError};
use super::networks::Access;
use super::placement::{Placement, PlacementError};
use super::routing::Routing;
use super::scaling::{Scaling, ScalingError};
use crate::base::bounded::{List, Text};
use crate::base::codec;
use crate::base::extensions::{ExtensionError, Extensions, Tag};
use crate::base::id::Digest16;
use crate::trust::record::{Class, LABELS_MAX, Name};
use crate::trust::secrets::Secrets;

/// An empty extension: the file sets `keep_states.hourly` and `keep_states.daily` to 0.
#[doc(hidden)]
pub const NO_HISTORY: Tag = Tag::optional(9);
/// An empty extension: this version of a service without `state`, or an earlier one, is tied to one board.
const WAS_PINNED: Tag = Tag::optional(10);
/// The mount point of the disk on which each board keeps the data of the service, as text.
#[doc(hidden)]
pub const DISK: Tag = Tag::optional(11);
/// An empty extension: the file sets `replicate.copies` to 3.
#[doc(hidden)]
pub const THIRD_COPY: Tag = Tag::optional(12);
/// The most words of a command line.
pub const COMMAND_WORDS_MAX: usize = 64;
/// The most named ports of one service.
pub const PORTS_MAX: usize = 64;
/// The most variables in [`ServiceSpec::env`].
pub const ENV_MAX: usize = 32;

/// The longest description of a service, bytes.
pub const ABOUT_BYTES_MAX: usize = 200;
/// The most older states that a service can keep: hours and days together.
pub const HISTORY_MAX: usize = 100;
/// The longest name of a user or group, bytes.
pub const USER_BYTES_MAX: usize = 32;

/// The command of a service that is a part of the program of its board.
pub const HOSTED_COMMAND: &str = "@hosted";
/// The hosted service that holds the maps of applications.
pub const MAPS_SERVICE: &str = "hedgerow-maps";

/// One word of a command line.
pub type Word = Text<512>;

/// A service. Times are in milliseconds, sizes in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// The name of the service, unique in the mesh.
    #[serde(deserialize_with = "service_name")]
    pub name: Name,
    /// The program and its arguments. `${PORT_NAME}` stands for the port of that name.
    pub command: List<Word, COMMAND_WORDS_MAX>,
    /// The folder that is copied to the standby, relative to the service's own folder. `None`: the service
    /// has no state.
    pub state: Option<Text<255>>,
    /// What happens to the service if no board can renew its lease.
    pub on_isolation: OnIsolation,
    /// The ports of the service.
    pub ports: List<Port, PORTS_MAX>,
    /// How the state is copied.
    pub replicate: Replicate,
    /// Only boards of these classes may run it. Empty: any class.
    pub classes: List<Class, 3>,
    /// Only boards with all of these labels may run it.
    pub labels: List<(Name, Name), LABELS_MAX>,
    /// How often it is started again on the same board.
    pub restart: Restart,
    /// The memory and the processes that it may use.
    pub limits: Limits,
    /// Environment variables that are added. [`Self::variables`] also has those that do not fit here.
    pub env: List<(Name, Word), ENV_MAX>,
    /// Fields of later wire versions. They are not written if none is set. Only then can a board of wire version 1 read
    /// the order.
    #[serde(default, skip_serializing_if = "Later::is_empty")]
    pub later: Later,
}

/// The fields that wire version 2 and later versions added, oldest first. They are written all or not at all, because
/// the codec identifies a field by its position only. A zero value means "not set". New settings go into `extensions`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
pub struct Later {
    /// The purpose of the service, in the operator's words.
    pub about: Text<ABOUT_BYTES_MAX>,
    /// The user that the service runs as, by name or number. Empty: the user of the board's agent.
    pub user: Text<USER_BYTES_MAX>,
    /// The group that the service runs as, by name or number. Empty: the main group of the user.
    pub group: Text<USER_BYTES_MAX>,
    /// The older states that each board with a copy keeps.
    pub keep_states: KeepStates,
    /// How a board holds the state.
    pub engine: Engine,
    /// The ports that every board answers on.
    pub publish: List<Publish, PORTS_MAX>,
    /// The addresses that move with the service.
    pub addresses: List<FloatingAddress, FLOATING_MAX>,
    /// The containers of the service ([`Containers`] as JSON). Empty: it has none, and `command` is its program.
    pub containers: Text<CONTAINERS_BYTES_MAX>,
    /// The health check.
    pub health: Health,
    /// The part that only the boards of the service can read.
    pub secrets: Option<Secrets>,
    /// The time between two [drills](super::drill), milliseconds. 0: no drills. None: see [`ServiceSpec::drill_every`].
    pub drill_ms: Option<u32>,
    /// Whether the standby tries this specification, so that the previous specification can resume if this one fails.
    pub update_by_move: bool,
    /// How many instances the service has, and where they run. Wire version 4 added this field and the next ones.
    #[serde(default)]
    pub placement: Placement,
    /// The networks of a process, and how boards connect clients to it.
    #[serde(default)]
    pub access: Access,
    /// When the program runs, if it is not to run all the time.
    #[serde(default)]
    pub job: Option<Job>,
    /// How boards spread its clients.
    #[serde(default)]
    pub routing: Routing,
    /// What an fsync waits for. None: the service has no write log.
    #[serde(default)]
    pub log: Option<Fsync>,
    /// How it grows and shrinks. None: only operators change its count.
    #[serde(default)]
    pub scaling: Option<Scaling>,
    /// All settings that were added after wire version 4.
    #[serde(default)]
    pub extensions: Extensions,
}

/// The last fields are written only up to the last field that is set, so that other orders keep their bytes.
impl Serialize for Later {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let has_extensions = !self.extensions.is_empty();
        let has_scaling = has_extensions || self.scaling.is_some();
        let has_log = has_scaling || self.log.is_some();
        let has_routing = has_log || !self.routing.is_empty();
        codec::serialize_fields!(
            self, to, "Later";
            about, user, group, keep_states, engine, publish, addresses, containers, health, secrets, drill_ms,
            update_by_move, placement, access, job;
            routing if has_routing, log if has_log, scaling if has_scaling, extensions if has_extensions
        )
    }
}

impl Later {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The older states that are kept: one for each of the last hours and days. 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeepStates {
    /// The number of hours.
    pub hourly: u16,
    /// The number of days.
    pub daily: u16,
}

/// How a board holds and reads the state of a service. Boards that do it in different ways work together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Engine {
    /// The file names no engine. Releases up to 0.3.1 make btrfs snapshots of a large state without the write log.
    #[default]
    Auto,
    /// An ordinary folder.
    Folder,
    /// An ordinary folder, too. A new order with this engine gets the write log with [`Fsync::Local`], if possible.
    /// Releases up to 0.3.1 make btrfs snapshots of a state without the log.
    Snapshots,
}

/// A port that every board answers on. It forwards to the board that runs the service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publish {
    /// The name of the service's own port.
    pub name: Name,
    /// The port that clients use.
    pub port: u16,
}

/// What happens to a running service if neither standby nor master renews its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum OnIsolation {
    /// The service is killed before its lease ends, so it never runs twice.
    #[default]
    Fence,
    /// The service keeps running. This is for services without state.
    KeepRunning,
}

/// A named port.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Port {
    /// The name in the environment (`PORT_NAME`) and in `resolve`.
    pub name: Name,
    /// The port. 0 means any free port.
    pub port: u16,
}

/// How the state is copied to the standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replicate {
    /// The time between two captures.
    pub every_ms: u32,
    /// When a commit is answered.
    pub commit: Commit,
    /// How long a commit waits for a standby. 0 means for ever.
    pub commit_timeout_ms: u32,
}

/// When `commit()` is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Commit {
    /// At once. A crash may lose what happened since the last confirmed state.
    #[default]
    Async,
    /// When the standby holds the state.
    Standby,
}

/// How often a service that ended is started again on the same board. After that, another board is tried.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restart {
    /// The number of starts.
    pub max: u16,
    /// The time in which they are counted.
    pub within_ms: u32,
}

/// Limits for the processes of a service. 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Memory, bytes.
    pub memory_bytes: u64,
    /// Processes and threads.
    pub pids: u32,
}

/// Why a specification cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SpecError {
    /// The name cannot be used as a folder or in a URL.
    #[error(
        "`{0}` cannot be a service's name: use up to 63 lower-case letters, digits, `-`, `_` and `.`, beginning with a letter or digit"
    )]
    Name(String),
    /// There is no program to run.
    #[error("the service has no command")]
    NoCommand,
    /// The state folder would be outside of the service's folder.
    #[error(
        "`{0}` cannot be the state folder: give a path relative to the service's folder, without `..`"
    )]
    State(String),
    /// Two settings exclude each other.
    #[error(
        "on_isolation = \"keep-running\" and commit = \"standby\" exclude each other: an isolated service cannot reach its standby"
    )]
    KeepRunningCommit,
    /// More older states than a board keeps.
    #[error(
        "`keep_states` asks for {0} snapshots: hourly and daily ones are {HISTORY_MAX} at most"
    )]
    History(usize),
    /// Older states of a service without state.
    #[error("`keep_states` needs `state`: name the folder whose older snapshots are kept")]
    HistoryOfNothing,
    /// A service without state names an engine.
    #[error("`engine` needs `state`: name the folder that is copied")]
    EngineOfNothing,
    /// Two ports have the same name.
    #[error("two ports are called `{0}`: give each one a name of its own")]
    PortTwice(String),
    /// A port is published that the service does not have.
    #[error("`{0}` is published, but the service has no port of that name")]
    PublishNothing(String),
    /// The service itself uses the published port, so no board can forward it.
    #[error(
        "port {0} is published, so the service cannot listen on it: leave its own number out, and let the program take `PORT_NAME`"
    )]
    PublishOwn(u16),
    /// Two ports are published under one number, or under 0.
    #[error("{0} cannot be published: give each port a number of its own, from 1 on")]
    PublishTwice(u16),
    /// The containers of the service cannot be run.
    #[error(transparent)]
    Containers(#[from] ContainersError),
    /// The volumes are not in the state folder.
    #[error("the state folder of a service with containers is `{VOLUMES}`")]
    Volumes,
    /// The service cannot have this floating address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// A floating address is there twice.
    #[error("the address {0} is there twice: name it once")]
    AddressTwice(IpAddr),
    /// The health check cannot be carried out.
    #[error(transparent)]
    Health(#[from] HealthError),
    /// The name of a port cannot be part of an environment variable.
    #[error("`{0}` cannot be a port's name: use letters, digits and `_`")]
    Port(String),
    /// The instances cannot be placed as the file says.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// A setting does not fit a job.
    #[error(transparent)]
    Job(#[from] JobError),
    /// A port is declared as HTTP that the service does not have.
    #[error("`{0}` is declared as HTTP, but the service has no port of that name")]
    HttpOfNothing(String),
    /// A write log of a service without state.
    #[error("the write log needs `state`: name the folder that is copied")]
    LogOfNothing,
    /// A write log of a service that is a part of the program of its board.
    #[error("a hosted service cannot have the write log: let it call `commit`")]
    HostedLog,
    /// After a power cut, the folder would lack commits, and the newest stored state would lack fsyncs.
    #[error(
        "a service with commit = \"standby\" cannot let its fsyncs wait for the standby, too: write fsync = \"local\", or leave `commit` out"
    )]
    CommitAndFsync,
    /// The service cannot scale as the file says.
    #[error(transparent)]
    Scaling(#[from] ScalingError),
    /// The service needs a later release.
    #[error(transparent)]
    Extension(#[from] ExtensionError),
}

/// Whether a service can have this name. Folders and URLs use it as it is.
pub fn is_service_name(name: &str) -> bool {
    let word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.starts_with(word) && name.chars().all(|c| word(c) || matches!(c, '-' | '_' | '.'))
}

/// Reads the name of a service from a message or a journal, for `#[serde(deserialize_with)]`. The name becomes a
/// part of paths, so a message with any other name cannot be decoded.
pub(crate) fn service_name<'de, D: Deserializer<'de>>(from: D) -> Result<Name, D::Error> {
    let name = Name::deserialize(from)?;
    match is_service_name(&name) {
        true => Ok(name),
        false => Err(de::Error::custom(SpecError::Name(name.to_string()))),
    }
}

impl ServiceSpec {
    /// The hash of the specification. Equal [versions](Self::is_same_version) have equal hashes.
    pub fn digest(&self) -> Digest16 {
        let spec = self.without_count();
        let mut bytes = codec::encode(&spec).expect("a specification fits a frame");
        // A version with more fields writes more zeros for the same specification.
        while !spec.later.is_empty() && bytes.last() == Some(&0) {
            bytes.pop();
        }
        let mut digest = [0; 16];
        digest.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..16]);
        Digest16(digest)
    }

    /// The wire version that a board must speak to read this specification. A later field raises the version only if
    /// the field is set.
    pub fn wire_version(&self) -> u16 {
        let only_about = Later { about: self.later.about.clone(), ..Later::default() };
        match &self.later {
            later if self.is_maps_with_log() => {
                later.extensions.wire_version().max(crate::wire::WIRE_MAP_LOG)
            }
            later if self.has_messaging() => {
                later.extensions.wire_version().max(crate::wire::WIRE_MESSAGING)
            }
            later if has_shared_env(&later.containers) => {
                later.extensions.wire_version().max(crate::wire::WIRE_LARGE_ENV)
            }
            later if !later.extensions.is_empty() => later.extensions.wire_version(),
            later if later.containers.contains("..") && !self.port_ranges().is_empty() => {
                crate::wire::WIRE_EXTENSIONS
            }
            _ if self.exceeds_wire_3() => crate::wire::WIRE_NETWORKS,
            later if later.scaling.is_some() => crate::wire::WIRE_SCALES,
            later if later.log.is_some() => crate::wire::WIRE_LOG,
            later if later.job.is_some() => crate::wire::WIRE_JOBS,
            later if !later.routing.is_empty() => crate::wire::WIRE_ROUTES,
            later if later.is_empty() => 1,
            later if *later == only_about => crate::wire::WIRE_GROWS,
            later if later.placement.is_empty() => crate::wire::WIRE_CONTAINERS,
            _ => crate::wire::WIRE_PLACES,
        }
    }

    /// Whether a container has a socket for topics, queues, maps and leaders.
    #[doc(hidden)]
    pub fn has_messaging(&self) -> bool {
        // The search spares most specifications the parsing.
        if !self.later.containers.contains("messaging") {
            return false;
        }
        let containers = self.containers().unwrap_or_default().containers;
        containers.iter().any(|container| !container.options().messaging.is_empty())
    }

    /// The published ports that `publish` does not list, because they are in ranges.
    pub(crate) fn port_ranges(&self) -> Vec<core::ops::RangeInclusive<u16>> {
        let containers = self.containers().unwrap_or_default().containers;
        let bindings = containers.iter().flat_map(|it| it.options().bindings);
        bindings.filter(|it| it.range().is_some()).map(|it| it.published()).collect()
    }

    /// The containers of the service, if it has some.
    pub fn containers(&self) -> Option<Containers> {
        Containers::parse(Some(&self.later.containers).filter(|json| !json.is_empty())?).ok()
    }

    /// The time that the service gets to end by itself, beyond the time that every service gets.
    pub(crate) fn stop_grace(&self) -> Duration {
        self.containers().map_or(Duration::ZERO, |all| stop_grace(&all.containers))
    }

    /// Whether the service is a part of the program of its board.
    pub fn is_hosted(&self) -> bool {
        self.command.first().is_some_and(|program| **program == *HOSTED_COMMAND)
    }

    /// Whether this is [`MAPS_SERVICE`] with the write log. No other hosted service can have that log.
    #[doc(hidden)]
    pub fn is_maps_with_log(&self) -> bool {
        *self.name == *MAPS_SERVICE && self.is_hosted() && self.later.log.is_some()
    }

    /// What an fsync waits for. A service that keeps running in isolation cannot wait for another board.
    pub(crate) fn fsync(&self) -> Option<Fsync> {
        let keeps_running = self.on_isolation == OnIsolation::KeepRunning;
        self.later.log.map(|fsync| if keeps_running { Fsync::Local } else { fsync })
    }

    /// Whether a copy of the frozen service has all that the service has promised to keep. Every other service may hold data
    /// that it writes only when it is asked to end.
    pub(crate) fn moves_frozen(&self) -> bool {
        let commits = self.state.is_some() && self.replicate.commit == Commit::Standby;
        commits || self.is_hosted() || self.containers().is_some_and(|all| all.memory)
    }

    /// Whether the active may run without grants, or may have done so in an earlier version. Then only its claim makes a
    /// later standby ready (rule `sole-board-runs-on`).
    pub(crate) fn may_run_alone(&self) -> bool {
        self.state.is_some() || self.later.extensions.get(WAS_PINNED).is_some()
    }

    /// Lets a service without `state` run without grants while a constraint names its board. `running` is the version that
    /// this one replaces. All members must speak wire version 5.
    #[doc(hidden)]
    pub fn allow_running_alone(&mut self, running: Option<&Self>) {
        let gains = self.later.job.is_none()
            && self.on_isolation != OnIsolation::KeepRunning
            && self.later.placement.names_board();
        if self.state.is_none() && (gains || running.is_some_and(Self::may_run_alone)) {
            // If the list is full, the service needs grants.
            let _ = self.later.extensions.set(WAS_PINNED, Some(Vec::new()));
        }
    }

    /// Whether the service has no data, unless one of its images asks for a volume.
    pub fn may_lack_data(&self) -> bool {
        let keeps_nothing = |all: Containers| {
            let mut mounts = all.containers.iter().flat_map(|container| &container.mounts);
            !all.memory
                && !all.disk
                && mounts.all(|it| it.read_only || it.source.volume().is_none())
        };
        self.state.is_none() || self.containers().is_some_and(keeps_nothing)
    }

    /// Whether the specification names neither an engine nor the write log.
    #[doc(hidden)]
    pub fn leaves_engine_open(&self) -> bool {
        self.later.engine == Engine::Auto && self.later.log.is_none()
    }

    /// Whether the file chooses no engine, and a standby could get the log of this service, if it has data.
    #[doc(hidden)]
    pub fn gains_from_log(&self) -> bool {
        let keeps_more = self.containers().is_some_and(|all| all.memory || all.disk);
        let can_wait =
            self.on_isolation == OnIsolation::Fence && self.later.placement.spare != Some(0);
        let placement = &self.later.placement;
        let has_replicas =
            !placement.is_sharded && (placement.instances() > 1 || self.later.scaling.is_some());
        let may_have_data = !self.may_lack_data() || self.state.is_some() && !has_replicas;
        self.leaves_engine_open() && can_wait && may_have_data && !keeps_more && !self.is_hosted()
    }

    /// The mount point of the disk for its data. None: the data is in the data folder of each board.
    #[doc(hidden)]
    pub fn disk(&self) -> Option<&str> {
        core::str::from_utf8(self.later.extensions.get(DISK)?).ok()
    }

    /// Whether a third board is to get the data of each instance.
    #[doc(hidden)]
    pub fn wants_follower(&self) -> bool {
        self.state.is_some() && self.later.extensions.get(THIRD_COPY).is_some()
    }

    /// Whether boards keep hourly and daily states unasked, as far as their free space allows.
    #[doc(hidden)]
    pub fn has_default_history(&self) -> bool {
        let Later { log, keep_states, extensions, .. } = &self.later;
        log.is_some()
            && *keep_states == KeepStates::default()
            && extensions.get(NO_HISTORY).is_none()
    }

    /// The restart limit that applies after this exit.
    pub(crate) fn restart_after(&self, exit: &Exit) -> Restart {
        let Restart { max, within_ms } = self.restart;
        // Each time, the board needs a while to notice that the service does not work. Without this, a slow check
        // would keep a service forever on a board where it cannot work.
        let is_unhealthy = matches!(exit, Exit::Unhealthy { .. });
        let noticed_ms = if is_unhealthy { self.later.health.noticed_after_ms() } else { 0 };
        let noticed_ms = noticed_ms.max(self.containers().map_or(0, |it| it.noticed_after_ms()));
        let longer_ms = noticed_ms.saturating_mul(u32::from(max).saturating_add(1));
        Restart { max, within_ms: within_ms.saturating_add(longer_ms) }
    }

    /// Checks whether this can be run at all. Every board checks it again, whoever signed it.
    ///
    /// # Errors
    /// The specification cannot be run. The error says why.
    pub fn check(&self) -> Result<(), SpecError> {
        self.later.extensions.check()?;
        if !is_service_name(&self.name) {
            return Err(SpecError::Name(self.name.to_string()));
        }
        if self.command.first().is_none_or(|program| program.is_empty()) {
            return Err(SpecError::NoCommand);
        }
        if let Some(state) = &self.state {
            let inside = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
            if !state.split('/').all(inside) {
                return Err(SpecError::State(state.to_string()));
            }
        }
        let keeps = self.on_isolation == OnIsolation::KeepRunning;
        if keeps && self.replicate.commit == Commit::Standby {
            return Err(SpecError::KeepRunningCommit);
        }
        let KeepStates { hourly, daily } = self.later.keep_states;
        match usize::from(hourly) + usize::from(daily) {
            0 => {}
            count if count > HISTORY_MAX => return Err(SpecError::History(count)),
            _ if self.state.is_none() => return Err(SpecError::HistoryOfNothing),
            _ => {}
        }
        if self.later.engine != Engine::Auto && self.state.is_none() {
            return Err(SpecError::EngineOfNothing);
        }
        self.check_log()?;
        self.check_job()?;
        self.check_published()?;
        self.check_placement()?;
        self.check_scaling()?;
        // A container is checked in its own network, where published ports do not answer.
        let published = if self.later.containers.is_empty() { &*self.later.publish } else { &[] };
        self.later.health.check(&self.ports, published)?;
        if !self.later.containers.is_empty() {
            Containers::parse(&self.later.containers)?;
            if self.state.as_ref().is_none_or(|state| **state != *VOLUMES) {
                return Err(SpecError::Volumes);
            }
        }
        let addresses = &self.later.addresses;
        for (number, address) in addresses.iter().enumerate() {
            address.check()?;
            if addresses.iter().take(number).any(|other| other.ip == address.ip) {
                return Err(SpecError::AddressTwice(address.ip));
            }
        }
        let part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        match self.ports.iter().find(|port| port.name.is_empty() || !port.name.chars().all(part)) {
            Some(port) => Err(SpecError::Port(port.name.to_string())),
            None => Ok(()),
        }
    }

    fn check_log(&self) -> Result<(), SpecError> {
        match self.later.log {
            Some(_) if self.state.is_none() => Err(SpecError::LogOfNothing),
            Some(_) if self.is_hosted() && !self.is_maps_with_log() => Err(SpecError::HostedLog),
            Some(Fsync::Standby | Fsync::Strict) if self.replicate.commit == Commit::Standby => {
                Err(SpecError::CommitAndFsync)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_published(&self) -> Result<(), SpecError> {
        if let Some(name) = self.later.routing.unknown_port(&self.ports) {
            return Err(SpecError::HttpOfNothing(name.to_string()));
        }
        let published = &self.later.publish;
        for (number, Publish { name, port }) in published.iter().enumerate() {
            if !self.ports.iter().any(|own| own.name == *name) {
                return Err(SpecError::PublishNothing(name.to_string()));
            }
            if self.ports.iter().any(|own| own.port == *port && *port != 0) {
                return Err(SpecError::PublishOwn(*port));
            }
            if *port == 0 || published.iter().take(number).any(|other| other.port == *port) {
                return Err(SpecError::PublishTwice(*port));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::order::samples::spec;

    /// `Later` in a future version with one more field.
    #[derive(Serialize, Deserialize)]
    struct Longer {
        later: Later,
        more: Text<32>,
    }

    #[test]
    fn a_specification_keeps_its_digest_when_a_later_version_knows_more_fields() {
        let old = spec();
        let bytes = codec::encode(&old).unwrap();
        assert_eq!(old.digest(), Digest16::of(&bytes), "as wire version 1 computes it");
        let new = ServiceSpec {
            later: Later { about: Text::capped("the till"), ..Later::default() },
            ..old
        };
        let longer = Longer { later: new.later.clone(), more: Text::default() };
        let bytes = [bytes, codec::encode(&longer).unwrap()].concat();
        assert_eq!(codec::decode::<ServiceSpec>(&bytes).unwrap().digest(), new.digest());
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        assert_eq!(Digest16::of(&bytes[..=end]), new.digest(), "as the later version computes it");
    }

    #[test]
    fn the_write_log_adds_bytes_only_to_a_specification_that_has_it() {
        let mut spec = spec();
        spec.later.about = Text::capped("the till");
        let without = codec::encode(&spec).unwrap();
        spec.later.log = Some(Fsync::Strict);
        let with = codec::encode(&spec).unwrap();
        assert_eq!(with, [without, vec![0, 0, 1, 1]].concat());
        assert_eq!(codec::decode::<ServiceSpec>(&with).unwrap(), spec);
        assert_eq!(spec.wire_version(), 4);
    }

    #[test]
    fn the_time_that_a_health_check_needs_does_not_count_against_restarts() {
        let health =
            Health { fail_after: 3, every_ms: 5_000, timeout_ms: 3_000, ..Health::default() };
        let health = Health { grace_ms: 30_000, ..health };
        let mut spec = spec();
        spec.restart = Restart { max: 3, within_ms: 60_000 };
        spec.later.health = health;
        assert_eq!(spec.restart_after(&Exit::Code { code: 1 }), spec.restart);
        let unhealthy = spec.restart_after(&Exit::Unhealthy { why: String::new() });
        assert_eq!(unhealthy, Restart { max: 3, within_ms: 60_000 + 4 * 54_000 });
    }
}
