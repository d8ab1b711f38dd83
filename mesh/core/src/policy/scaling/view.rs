//! What a policy sees. A metric is `None` if it was not measured in the last seconds.
//!
//! All types have a default value and public fields, so a test or a model can make its own views.

use std::sync::Arc;

use crate::base::id::NodeId;
use crate::service::scaling::Scaling;

/// Without `cores`, the CPU available to an instance is at least the board's CPU divided by this number. So a busy
/// neighbour does not make an idle instance look saturated.
const BOARD_PARTS: u32 = 10;

/// The mesh at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct View {
    /// The time of day, unix seconds. None: the clock of the master is not set.
    pub unix: Option<u64>,
    /// The services that have this policy, and are not stopped.
    pub services: Vec<ServiceLoad>,
    /// The boards that are up.
    pub boards: Vec<BoardLoad>,
    /// The boards that sleep or are being woken, without metrics.
    pub sleepers: Vec<BoardLoad>,
}

/// One service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ServiceLoad {
    /// Its name.
    pub name: String,
    /// The key `scale` of its file: `min`, `max`, the thresholds and the times.
    pub scaling: Scaling,
    /// Whether each instance has data of its own.
    pub is_sharded: bool,
    /// `limits.memory` of its file, bytes. 0: there is none.
    pub memory_limit: u64,
    /// Its instances, by ordinal.
    pub instances: Vec<InstanceLoad>,
    /// The weights that a policy has set, by ordinal.
    pub weights: Vec<u8>,
    /// The HTTP requests at its published ports, per second.
    pub requests: Option<u32>,
    /// The time within which 95 % of the requests of the last minute were answered, microseconds.
    pub latency_p95_us: Option<u32>,
    /// Its past demand. Empty unless the policy [wants it](super::Policy::wants_history).
    pub history: History,
}

/// One instance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct InstanceLoad {
    /// The board that runs it.
    pub board: Option<NodeId>,
    /// Whether it takes clients.
    pub readiness: Readiness,
    /// The CPU that it uses and could use, thousandths of a core. Without `cores`, it could also use what its board has free.
    pub cpu: Option<Fill>,
    /// Its memory and `limits.memory`, bytes. Without that limit, the memory of its board.
    pub memory: Option<Fill>,
    /// The disk of its board, bytes.
    pub disk: Option<Fill>,
}

/// Whether an instance takes clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Readiness {
    /// The instance takes clients.
    #[default]
    Serves,
    /// The instance starts, moves or gets a new version.
    Starts,
    /// Its board is down.
    Down,
    /// The instance is a shard that hands its data over.
    Retires,
}

/// One board.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct BoardLoad {
    /// Its id.
    pub node: Option<NodeId>,
    /// Its name.
    pub name: String,
    /// CPU usage, thousandths of a core.
    pub cpu: Option<Fill>,
    /// Memory usage, bytes.
    pub memory: Option<Fill>,
    /// The file system of its data folder, bytes.
    pub disk: Option<Fill>,
}

/// The utilization of a resource: the used amount and the total.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fill {
    /// The part in use. It may exceed the total.
    pub used: u64,
    /// The total.
    pub total: u64,
}

/// The mean [demand](ServiceLoad::demand_millicores) of a service in each step of the last seven days. It is up to an hour old.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct History {
    /// The beginning of the first step, unix seconds.
    pub start: u64,
    /// The length of a step, seconds. Boards give steps of four minutes.
    pub step: u64,
    /// Thousandths of a core. None: nothing is known of that step.
    pub millicores: Arc<[Option<u32>]>,
}

impl Fill {
    /// The part in use, percent, rounded to the nearest one.
    pub fn percent(self) -> u32 {
        let (used, total) = (u128::from(self.used), u128::from(self.total.max(1)));
        u32::try_from((used * 100 + total / 2) / total).unwrap_or(u32::MAX)
    }
}

impl History {
    /// The demand at this time, unix seconds.
    pub fn at(&self, unix: u64) -> Option<u32> {
        let number = unix.checked_sub(self.start)?.checked_div(self.step)?;
        *self.millicores.get(usize::try_from(number).ok()?)?
    }
}

impl ServiceLoad {
    /// The present number of instances.
    pub fn count(&self) -> u16 {
        u16::try_from(self.instances.len()).unwrap_or(u16::MAX)
    }

    /// The instances that take clients.
    pub fn serving(&self) -> impl Iterator<Item = &InstanceLoad> {
        self.instances.iter().filter(|it| it.readiness == Readiness::Serves)
    }

    /// The CPU of all instances that serve and were measured, thousandths of a core.
    pub fn cpu(&self) -> Option<Fill> {
        self.serving().filter_map(|it| it.cpu).reduce(|sum, it| Fill {
            used: sum.used.saturating_add(it.used),
            total: sum.total.saturating_add(it.total),
        })
    }

    /// The CPU that all instances use together, thousandths of a core. An overloaded service would use more if it could.
    pub fn demand_millicores(&self) -> Option<u32> {
        self.cpu().map(|cpu| u32::try_from(cpu.used).unwrap_or(u32::MAX))
    }

    /// The CPU that one instance has, thousandths of a core: the mean of those that serve.
    pub fn instance_millicores(&self) -> Option<u32> {
        let measured = self.serving().filter(|it| it.cpu.is_some()).count() as u64;
        u32::try_from(self.cpu()?.total.checked_div(measured)?).ok()
    }

    /// Records what a board has measured of the instance with this ordinal: thousandths of a core, and bytes.
    pub fn measure(
        &mut self,
        ordinal: usize,
        board: &BoardLoad,
        (millicores, bytes): (Option<u64>, Option<u64>),
    ) {
        let Some(instance) = self.instances.get_mut(ordinal) else { return };
        instance.cpu = millicores.and_then(|used| {
            let total = match self.scaling.millicores {
                0 => {
                    let Fill { used: busy, total } = board.cpu?;
                    let least = total / u64::from(BOARD_PARTS);
                    used.saturating_add(total.saturating_sub(busy)).max(least)
                }
                given => given.into(),
            };
            Some(Fill { used, total })
        });
        instance.memory = match self.memory_limit {
            0 => board.memory,
            total => bytes.map(|used| Fill { used, total }),
        };
        instance.disk = board.disk;
    }
}
