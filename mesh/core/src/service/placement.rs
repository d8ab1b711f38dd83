//! What a service asks of placement: how many instances it has, what each one needs, and where they may run.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use super::spec::{Commit, Fsync, ServiceSpec, is_service_name};
use crate::base::bounded::{List, Text};
use crate::trust::record::{NAME_BYTES_MAX, Name, NodeRecord};

/// The most instances of one service.
pub const COUNT_MAX: u16 = 64;
/// The most board failures for which boards keep capacity.
pub const SPARE_MAX: u8 = 8;
/// The most constraints of one service.
pub const CONSTRAINTS_MAX: usize = 8;
/// How long a stopping instance may take to finish its open client connections.
pub const CLIENTS_TIME_MAX: core::time::Duration = core::time::Duration::from_secs(30);
/// The least memory that is counted for an instance without `reserve`, MiB.
pub(crate) const MEMORY_MIN_MIB: u32 = 64;
/// The longest name of a service with several instances: commands add `.63` to it.
const NAME_WITH_COUNT_BYTES_MAX: usize = NAME_BYTES_MAX - 3;

/// The keys of a service file that steer placement. Zero values mean "not given".
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// The number of instances after this order. It is no part of the service's version, so a changed count restarts nothing.
    pub count: u16,
    /// Whether each instance has a state of its own. Otherwise the instances are replicas.
    pub is_sharded: bool,
    /// The memory that boards keep for each instance, bytes. 0: its measured use.
    pub reserve_bytes: u64,
    /// Whether each instance takes one of the 1, 2 or 4 slots of a board.
    pub is_heavy: bool,
    /// The number of board failures for which boards reserve capacity. None: one. 0: the service gets no standby.
    pub spare: Option<u8>,
    /// The service beside which this one should run.
    pub near: Name,
    /// Conditions that each of its boards must meet.
    pub constraints: List<Constraint, CONSTRAINTS_MAX>,
}

impl Placement {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The number of instances, at least 1.
    pub fn instances(&self) -> u16 {
        self.count.max(1)
    }

    pub(crate) fn wants_standby(&self) -> bool {
        self.spare != Some(0)
    }

    /// Whether only one board can meet the constraints.
    pub(crate) fn names_board(&self) -> bool {
        self.constraints.iter().any(Constraint::names_board)
    }
}

/// A condition on a board, written as for Docker Swarm: `node.labels.site == barn`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Constraint {
    attribute: Attribute,
    is_equal: bool,
    value: Text<64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Attribute {
    Label(Name),
    Hostname,
    Id,
    Arch,
    Os,
}

impl Constraint {
    fn names_board(&self) -> bool {
        self.is_equal && matches!(self.attribute, Attribute::Hostname | Attribute::Id)
    }

    pub(crate) fn is_about_label(&self, label: &str) -> bool {
        matches!(&self.attribute, Attribute::Label(key) if **key == *label)
    }

    /// Whether this board meets the condition. As in Docker, the case of letters does not count.
    pub fn holds_for(&self, board: &NodeRecord) -> bool {
        let is = |value: &str| value.eq_ignore_ascii_case(&self.value);
        let matches = match &self.attribute {
            Attribute::Label(key) => board.labels.iter().any(|it| it.0 == *key && is(&it.1)),
            Attribute::Hostname => is(&board.name),
            Attribute::Id => is(&board.node.to_string()) || is(&board.node.short()),
            Attribute::Arch => match &*board.board.arch {
                "x86_64" => is("x86_64") || is("amd64"),
                "aarch64" => is("aarch64") || is("arm64"),
                "arm" => is("arm") || is("armv7l") || is("armv6l"),
                other => is(other),
            },
            Attribute::Os => is("linux"),
        };
        matches == self.is_equal
    }
}

impl FromStr for Constraint {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let wrong = || PlacementError::Constraint(text.to_owned());
        let equal = text.split_once("==").map(|sides| (true, sides));
        let unequal = || text.split_once("!=").map(|sides| (false, sides));
        let (is_equal, (key, value)) = equal.or_else(unequal).ok_or_else(wrong)?;
        let attribute = match key.trim() {
            "node.hostname" => Attribute::Hostname,
            "node.id" => Attribute::Id,
            "node.platform.arch" => Attribute::Arch,
            "node.platform.os" => Attribute::Os,
            key => {
                let label = key.strip_prefix("node.labels.").or(key.strip_prefix("engine.labels."));
                let label = label.filter(|it| !it.is_empty()).ok_or_else(wrong)?;
                Attribute::Label(label.try_into().map_err(|_| wrong())?)
            }
        };
        let value = Some(value.trim()).filter(|it| !it.is_empty() && !it.starts_with('='));
        let value = value.and_then(|it| it.try_into().ok()).ok_or_else(wrong)?;
        Ok(Self { attribute, is_equal, value })
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.attribute {
            Attribute::Label(key) => write!(f, "node.labels.{key}"),
            Attribute::Hostname => f.write_str("node.hostname"),
            Attribute::Id => f.write_str("node.id"),
            Attribute::Arch => f.write_str("node.platform.arch"),
            Attribute::Os => f.write_str("node.platform.os"),
        }?;
        write!(f, " {} {}", if self.is_equal { "==" } else { "!=" }, self.value)
    }
}

/// What one instance needs of a board. Its active tells all members, since most boards lack the specification. The default
/// value is a small instance whose file says nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Need {
    /// `reserve`, MiB. 0: not given.
    pub(crate) reserved_mib: u32,
    /// The measured peak, MiB. 0: not above [`MEMORY_MIN_MIB`], or not measured.
    pub(crate) measured_mib: u32,
    pub(crate) is_heavy: bool,
    pub(crate) is_sharded: bool,
    pub(crate) spare: Option<u8>,
}

impl Need {
    pub(crate) fn of(spec: &ServiceSpec, measured_mib: u32) -> Self {
        let Placement { reserve_bytes, is_heavy, is_sharded, spare, .. } = spec.later.placement;
        Self { reserved_mib: mib(reserve_bytes), measured_mib, is_heavy, is_sharded, spare }
    }

    /// The memory that placement counts for the instance, MiB.
    pub(crate) fn memory_mib(self) -> u32 {
        match self.reserved_mib {
            0 => self.measured_mib.max(MEMORY_MIN_MIB),
            reserved => reserved,
        }
    }
}

/// Bytes as MiB, rounded up.
pub(crate) fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}

/// Why a service cannot be placed as its file says.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// Too many instances, or none.
    #[error("a service has 1 to {COUNT_MAX} instances, not {0}. To run none, stop the service")]
    Count(u64),
    /// Replicas would each write to a folder of their own.
    #[error(
        "the service has data, and replicas would each have their own: clients would see different data. Keep one instance, or set `shards` in its file if each instance may hold a part of the data"
    )]
    ReplicasWithData,
    /// Shards of a service without state.
    #[error("`shards` needs `state`: name the folder of each shard, or use `replicas`")]
    ShardsOfNothing,
    /// The name leaves no place for the number of an instance.
    #[error(
        "the name of a service with several instances has {NAME_WITH_COUNT_BYTES_MAX} characters at most: choose a shorter one"
    )]
    LongName,
    /// A trial is for one instance.
    #[error(
        "update = \"move\" is for a service with one instance: remove that key. A new file reaches several instances one by one, and halts at a failure"
    )]
    UpdateByMove,
    /// Capacity for too many board failures.
    #[error("`spare` is 0 to {SPARE_MAX}, not {0}")]
    Spare(u64),
    /// A setting needs a standby, and the service gets none.
    #[error("{0} needs a standby, and `spare = 0` means none: remove one of the two keys")]
    NeedsStandby(&'static str),
    /// `near` names no other service.
    #[error("`place.near` is the name of another service, not `{0}`")]
    Near(String),
    /// The text is not a constraint.
    #[error(
        "`{0}` is not a valid constraint: write node.labels.KEY, node.hostname, node.id, node.platform.arch or node.platform.os, then `==` or `!=`, then a value"
    )]
    Constraint(String),
    /// Each instance would run at each due time.
    #[error("a job has one instance")]
    Job,
}

impl ServiceSpec {
    /// Whether both specifications are the same version of a service. Only their counts may differ.
    pub fn is_same_version(&self, other: &Self) -> bool {
        self.without_count() == other.without_count()
    }

    pub(super) fn without_count(&self) -> Self {
        let mut spec = self.clone();
        spec.later.placement.count = 0;
        spec
    }

    /// Checks whether this service can have `count` instances.
    pub(crate) fn check_count(&self, count: u16) -> Result<(), PlacementError> {
        match count {
            1 => Ok(()),
            _ if count == 0 || count > COUNT_MAX => Err(PlacementError::Count(count.into())),
            _ if self.later.job.is_some() => Err(PlacementError::Job),
            _ if !self.later.placement.is_sharded && !self.may_lack_data() => {
                Err(PlacementError::ReplicasWithData)
            }
            _ if self.name.len() > NAME_WITH_COUNT_BYTES_MAX => Err(PlacementError::LongName),
            _ if self.later.update_by_move => Err(PlacementError::UpdateByMove),
            _ => Ok(()),
        }
    }

    pub(super) fn check_placement(&self) -> Result<(), PlacementError> {
        let placement = &self.later.placement;
        let near = &placement.near;
        if placement.is_sharded && self.state.is_none() {
            return Err(PlacementError::ShardsOfNothing);
        }
        if !near.is_empty() && (!is_service_name(near) || *near == self.name) {
            return Err(PlacementError::Near(near.to_string()));
        }
        match placement.spare {
            Some(spare) if spare > SPARE_MAX => Err(PlacementError::Spare(spare.into())),
            Some(0) if self.replicate.commit == Commit::Standby => {
                Err(PlacementError::NeedsStandby("commit = \"standby\""))
            }
            Some(0) if self.fsync() == Some(Fsync::Strict) => {
                Err(PlacementError::NeedsStandby("fsync = \"strict\""))
            }
            Some(0) if self.wants_follower() => Err(PlacementError::NeedsStandby("copies = 3")),
            Some(0) if self.later.update_by_move => {
                Err(PlacementError::NeedsStandby("update = \"move\""))
            }
            _ => self.check_count(placement.instances()),
        }
    }
}
