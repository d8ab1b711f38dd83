//! The placement table: which board runs each service, and which boards are voters. Data without behaviour.
//!
//! The master owns it, the voters keep it durably, and every member has a copy to read. It is always sent and
//! written as a whole. In its compact form a row names boards by an index into a list, so that a row stays
//! below 128 bytes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::jobs::{JOBS_MAX, JobRecord};
use super::power::{POWER_RECORDS_MAX, PowerRecord};
use super::routes::{ROUTES_MAX, RouteRecord};
use super::scales::{SCALES_MAX, ScaleRecord};
use crate::base::bounded::List;
use crate::base::extensions::{ExtensionError, Extensions};
use crate::base::id::{Epoch, NodeId, Term};
use crate::service::order::Instance;
use crate::service::spec::service_name;
use crate::trust::failed_drills::CopyId;
use crate::trust::record::Name;

/// Rows of a table.
pub const ROWS_MAX: usize = 1024;
/// Boards that a table can name: two for each row, and the voters.
pub const TABLE_NODES_MAX: usize = 2048;
/// Voters of one configuration.
pub const VOTERS_MAX: usize = 3;

/// Remembered orders: an order that is repeated is not carried out twice.
pub const ORDERS_MAX: usize = 128;

/// Boards that are drained at the same time. As many may be leaving.
pub const DRAINED_MAX: usize = 64;

/// The voters, or the boards that replace them.
pub type Voters = List<NodeId, VOTERS_MAX>;

/// Which generation of the table: a new one begins when an operator recovers the mesh by force (rule
/// `forced-recovery`). The upper half counts the recoveries. The lower half is a part of the last order's
/// hash, so two recoveries in two places are two generations, and the higher one counts.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize,
)]
pub struct Generation(pub u32);

impl Generation {
    /// The generation that begins with an order of this hash.
    pub fn next(self, order: &[u8; 32]) -> Self {
        Self::begun(self.number() + 1, order)
    }

    /// The generation of this number that begins with an order of this hash.
    pub fn begun(number: u32, order: &[u8; 32]) -> Self {
        let tag = u32::from(u16::from_le_bytes([order[0], order[1]]));
        Self(number.min(u32::from(u16::MAX)) << 16 | tag)
    }

    /// How often the mesh was recovered by force.
    pub fn number(self) -> u32 {
        self.0 >> 16
    }

    /// The lowest epoch of this generation. It is higher than every epoch of the generations before.
    pub fn first_epoch(self) -> Epoch {
        Epoch(u64::from(self.0) << 32)
    }
}

/// The version of a table. Generation, term and number are compared in this order.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize,
)]
pub struct Version {
    /// Rises when an operator recovers the mesh by force.
    pub generation: Generation,
    /// The term of the master that made it.
    pub term: Term,
    /// Rises with every change.
    pub number: u64,
}

/// Names a state of an instance: the epoch in which it was captured, and its number in that epoch.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize,
)]
pub struct CheckpointId {
    /// The epoch of the active that captured it.
    pub epoch: Epoch,
    /// Rises within the epoch.
    pub seq: u64,
}

impl CheckpointId {
    /// The id of a state that an operator has uploaded. `number` is not 0.
    pub fn given(number: u64) -> Self {
        Self { epoch: Epoch(0), seq: number }
    }

    /// Whether an operator has uploaded this state, so that no board has captured it.
    pub fn is_given(self) -> bool {
        self.epoch == Epoch(0) && self.seq != 0
    }
}

/// Which board runs each service, and which boards are voters.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "Compact", try_from = "Compact")]
pub struct Table {
    /// The version of this table.
    pub version: Version,
    /// The boards whose votes count: one or three.
    pub voters: Voters,
    /// While the voters change: the next voters. A majority of both sides is then needed.
    pub incoming: Option<Voters>,
    /// The instances, sorted by service and ordinal.
    pub rows: Vec<Row>,
    /// Orders that were carried out and have not expired: the first half of the nonce, and the expiry in unix
    /// seconds.
    pub orders: Vec<(u64, u64)>,
    /// Boards that an operator is about to switch off, sorted by id. They run nothing and are not voters.
    pub drained: Vec<NodeId>,
    /// Boards that have announced that they leave the mesh, sorted by id. The other boards no longer rely on them.
    pub leaving: Vec<NodeId>,
    /// The records of the services that are jobs, sorted by service.
    pub jobs: Vec<JobRecord>,
    /// The policies and weights that operators have set, sorted by service.
    pub routes: Vec<RouteRecord>,
    /// The records of the services that scale, sorted by service.
    pub scales: Vec<ScaleRecord>,
    /// The boards that sleep or are being switched, sorted by id.
    pub power: Vec<PowerRecord>,
    /// All records that were added after wire version 4.
    pub extensions: Extensions,
}

/// One instance of a service. A journal holds it in full; a table writes it in compact form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Row {
    /// The generation of the table that the row belongs to. A row of a newer generation is newer, however
    /// high the epochs of the older one are.
    pub generation: Generation,
    /// The service.
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The number of the instance within its service.
    pub ordinal: u16,
    /// A number for the right to run the instance. It changes exactly when that right moves or is given again.
    pub epoch: Epoch,
    /// The epoch whose states this epoch continues. The default value means: only the state `base` counts.
    pub previous: Epoch,
    /// Rises with every change of this row.
    pub revision: u64,
    /// The board that runs the instance.
    pub active: NodeId,
    /// The board that holds a copy of the state and takes over.
    pub standby: Option<NodeId>,
    /// Whether the standby holds a complete state of this row's lineage.
    pub ready: bool,
    /// Whether the standby has the program, so that it could start the instance. `None`: not reported yet.
    pub able: Option<bool>,
    /// The future standby: a board that receives its first copy of the state, and then replaces the standby.
    pub fill: Option<NodeId>,
    /// The former active gave up its epoch in a planned move.
    pub released: bool,
    /// The active lost its state.
    pub lost: bool,
    /// The service is stopped or is being stopped.
    pub retiring: bool,
    /// The service is being removed. The row goes when nothing of it can run any more.
    pub removing: bool,
    /// A start uses this state or a newer one of the lineage.
    pub base: CheckpointId,
    /// BLAKE3 of the service's specification.
    pub spec: [u8; 32],
}

impl Row {
    /// The boards that have a role for the instance.
    #[doc(hidden)]
    pub fn boards(&self) -> impl Iterator<Item = NodeId> {
        [Some(self.active), self.standby, self.fill].into_iter().flatten()
    }

    /// The boards that get the states of the instance.
    pub(crate) fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.standby.into_iter().chain(self.fill)
    }

    /// The name of this version of the instance in the record of its standby.
    pub(crate) fn copy_id(&self) -> CopyId {
        CopyId::new(&self.spec, self.ordinal)
    }

    /// Whether this epoch follows one that no board has handed over.
    pub(crate) fn is_taken_over(&self) -> bool {
        !self.released && self.previous != Epoch::default()
    }

    /// The service and the number of this row.
    pub fn instance(&self) -> Instance {
        Instance { service: self.service.clone(), ordinal: self.ordinal }
    }

    /// This row with another order. `able` is reset if the order changes, since the standby may lack the new program.
    pub(crate) fn with_order(&self, order: [u8; 32]) -> Self {
        Self { spec: order, able: self.able.filter(|_| order == self.spec), ..self.clone() }
    }

    /// The row with which the same board begins again, from a state that an operator has chosen.
    pub(crate) fn restored(&self, generation: Generation, base: CheckpointId) -> Self {
        Self {
            epoch: self.next_epoch(generation),
            previous: Epoch(0),
            base,
            ready: false,
            able: None,
            fill: None,
            released: false,
            lost: false,
            ..self.clone()
        }
    }

    /// Whether this is the first epoch of the instance.
    pub fn is_first(&self) -> bool {
        self.previous == Epoch::default() && self.base == CheckpointId::default()
    }

    /// The board that gave up the former epoch in a planned move. It is the standby now.
    pub fn given_up_by(&self) -> Option<NodeId> {
        self.standby.filter(|_| self.released)
    }

    /// The epoch that follows this one. It is never below the first epoch of the generation, so a recovered
    /// mesh gives no epoch twice (rule `forced-recovery`).
    pub fn next_epoch(&self, generation: Generation) -> Epoch {
        Epoch(self.epoch.0 + 1).max(generation.first_epoch())
    }

    /// Of two rows of one instance, the one with the higher age is newer. The epoch comes before the
    /// revision, because an instance that was removed and made again counts its revisions from one.
    pub fn age(&self) -> (Generation, Epoch, u64) {
        (self.generation, self.epoch, self.revision)
    }
}

impl Table {
    /// All boards whose votes count, old and next voters.
    pub fn electorate(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(self.incoming.iter().flatten()).copied().collect()
    }

    /// While the only vote moves: the board that gives it, and the board that gets it.
    pub(crate) fn moving_vote(&self) -> Option<[NodeId; 2]> {
        match (&self.voters[..], &self.incoming.as_ref()?[..]) {
            ([from], [to]) if from != to => Some([*from, *to]),
            _ => None,
        }
    }

    /// This table as the first one of a later generation, with one voter. Everything else stays.
    pub fn recovered(self, version: Version, voter: NodeId) -> Self {
        let mut rows = self.rows;
        rows.iter_mut().for_each(|row| row.generation = version.generation);
        Self { version, voters: List::capped([voter]), incoming: None, rows, ..self }
    }

    /// Whether an operator is about to switch this board off.
    pub fn is_drained(&self, node: &NodeId) -> bool {
        self.drained.binary_search(node).is_ok()
    }

    /// Whether this board is leaving the mesh.
    pub fn is_leaving(&self, node: &NodeId) -> bool {
        self.leaving.binary_search(node).is_ok()
    }

    /// Whether this board is drained, leaving or in a sleep phase. Such a board should run nothing and be no voter.
    pub fn is_draining_or_leaving(&self, node: &NodeId) -> bool {
        self.is_drained(node) || self.is_leaving(node) || self.is_resting(node)
    }

    /// The name of [`Table::is_draining_or_leaving`] in release 0.1.0.
    #[doc(hidden)]
    pub fn makes_way(&self, node: &NodeId) -> bool {
        self.is_draining_or_leaving(node)
    }

    /// The index of an instance's row.
    ///
    /// # Errors
    /// If there is no such row: the index at which to insert it.
    pub fn place_of(&self, instance: &Instance) -> Result<usize, usize> {
        let wanted = (&*instance.service, instance.ordinal);
        self.rows.binary_search_by(|row| key(row).cmp(&wanted))
    }

    /// The row of an instance.
    pub fn row(&self, instance: &Instance) -> Option<&Row> {
        self.place_of(instance).ok().map(|at| &self.rows[at])
    }

    /// The rows of a service, by ordinal.
    pub(crate) fn rows_of(&self, service: &str) -> &[Row] {
        let first = self.rows.partition_point(|row| *row.service < *service);
        let count = self.rows[first..].partition_point(|row| *row.service == *service);
        &self.rows[first..first + count]
    }

    /// The row that an operator means: the first one of a service, or an instance such as `web.2`.
    #[doc(hidden)]
    pub fn find(&self, name: &str) -> Option<&Row> {
        self.rows_of(name).first().or_else(|| self.row(&Instance::with_ordinal(name)?))
    }

    /// Whether the nodes for which `agrees` holds are a majority of the voters and, while the voters change,
    /// of the next voters too (rule `joint-majority`).
    pub fn is_majority(&self, agrees: impl Fn(&NodeId) -> bool) -> bool {
        let of = |side: &Voters| side.iter().filter(|node| agrees(node)).count() * 2 > side.len();
        of(&self.voters) && self.incoming.as_ref().is_none_or(of)
    }
}

/// The table in the form in which it is written and sent.
#[derive(Serialize, Deserialize)]
struct Compact {
    version: Version,
    voters: List<u16, VOTERS_MAX>,
    optional: Optional,
    nodes: List<NodeId, TABLE_NODES_MAX>,
    rows: List<CompactRow, ROWS_MAX>,
    orders: List<(u64, u64), ORDERS_MAX>,
    drained: List<u16, DRAINED_MAX>,
    leaving: List<u16, DRAINED_MAX>,
}

/// The next voters, and the records of services and of power. A table cannot grow at its end, because its signatures follow it. Without
/// records, this has the bytes of the `Option` that boards below wire version 4 expect.
#[derive(Serialize, Deserialize)]
enum Optional {
    None,
    Incoming(List<u16, VOTERS_MAX>),
    Jobs(Option<List<u16, VOTERS_MAX>>, List<JobRecord, JOBS_MAX>),
    Routes(Option<List<u16, VOTERS_MAX>>, List<JobRecord, JOBS_MAX>, List<RouteRecord, ROUTES_MAX>),
    Scales(
        Option<List<u16, VOTERS_MAX>>,
        List<JobRecord, JOBS_MAX>,
        List<RouteRecord, ROUTES_MAX>,
        List<ScaleRecord, SCALES_MAX>,
    ),
    Power(
        Option<List<u16, VOTERS_MAX>>,
        List<JobRecord, JOBS_MAX>,
        List<RouteRecord, ROUTES_MAX>,
        List<ScaleRecord, SCALES_MAX>,
        List<PowerRecord, POWER_RECORDS_MAX>,
    ),
    /// The last variant: further records are extensions.
    Extended(Records),
}

/// Everything that [`Optional`] can hold.
#[derive(Default, Serialize, Deserialize)]
struct Records {
    incoming: Option<List<u16, VOTERS_MAX>>,
    jobs: List<JobRecord, JOBS_MAX>,
    routes: List<RouteRecord, ROUTES_MAX>,
    scales: List<ScaleRecord, SCALES_MAX>,
    power: List<PowerRecord, POWER_RECORDS_MAX>,
    extensions: Extensions,
}

/// Chooses the oldest variant that holds all records, so that released boards compute the same hash.
impl From<Records> for Optional {
    fn from(records: Records) -> Self {
        if !records.extensions.is_empty() {
            return Self::Extended(records);
        }
        let Records { incoming, jobs, routes, scales, power, .. } = records;
        if !power.is_empty() {
            Self::Power(incoming, jobs, routes, scales, power)
        } else if !scales.is_empty() {
            Self::Scales(incoming, jobs, routes, scales)
        } else if !routes.is_empty() {
            Self::Routes(incoming, jobs, routes)
        } else if !jobs.is_empty() {
            Self::Jobs(incoming, jobs)
        } else {
            incoming.map_or(Self::None, Self::Incoming)
        }
    }
}

impl From<Optional> for Records {
    fn from(optional: Optional) -> Self {
        let empty = Self::default();
        match optional {
            Optional::None => empty,
            Optional::Incoming(incoming) => Self { incoming: Some(incoming), ..empty },
            Optional::Jobs(incoming, jobs) => Self { incoming, jobs, ..empty },
            Optional::Routes(incoming, jobs, routes) => Self { incoming, jobs, routes, ..empty },
            Optional::Scales(incoming, jobs, routes, scales) => {
                Self { incoming, jobs, routes, scales, ..empty }
            }
            Optional::Power(incoming, jobs, routes, scales, power) => {
                Self { incoming, jobs, routes, scales, power, ..empty }
            }
            Optional::Extended(records) => records,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct CompactRow {
    #[serde(deserialize_with = "service_name")]
    service: Name,
    ordinal: u16,
    epoch: Epoch,
    previous: Epoch,
    revision: u64,
    active: u16,
    standby: Option<u16>,
    fill: Option<u16>,
    /// Bit 0 ready, 1 released, 2 lost, 3 retiring, 4 removing, 5 able, 6 not able.
    flags: u8,
    base: CheckpointId,
    spec: [u8; 32],
}

impl CompactRow {
    fn expand(
        &self,
        generation: Generation,
        node: impl Fn(u16) -> Result<NodeId, InvalidTable> + Copy,
    ) -> Result<Row, InvalidTable> {
        Ok(Row {
            generation,
            service: self.service.clone(),
            ordinal: self.ordinal,
            epoch: self.epoch,
            previous: self.previous,
            revision: self.revision,
            active: node(self.active)?,
            standby: self.standby.map(node).transpose()?,
            fill: self.fill.map(node).transpose()?,
            ready: self.flags & 1 != 0,
            released: self.flags & 2 != 0,
            lost: self.flags & 4 != 0,
            retiring: self.flags & 8 != 0,
            removing: self.flags & 16 != 0,
            able: self.able()?,
            base: self.base,
            spec: self.spec,
        })
    }

    fn able(&self) -> Result<Option<bool>, InvalidTable> {
        match self.flags >> 5 {
            0 => Ok(None),
            1 => Ok(Some(true)),
            2 => Ok(Some(false)),
            _ => Err(InvalidTable::Inconsistent),
        }
    }
}

impl From<Table> for Compact {
    fn from(table: Table) -> Self {
        let mut named = table.electorate();
        for row in &table.rows {
            named.extend([Some(row.active), row.standby, row.fill].into_iter().flatten());
        }
        named.extend(table.drained.iter().chain(&table.leaving));
        let nodes: Vec<NodeId> = named.into_iter().collect();
        let index = |node: &NodeId| nodes.binary_search(node).map_or(u16::MAX, |at| at as u16);
        let side = |side: &Voters| List::capped(side.iter().map(index));
        let rows = table.rows.iter().map(|row| CompactRow {
            service: row.service.clone(),
            ordinal: row.ordinal,
            epoch: row.epoch,
            previous: row.previous,
            revision: row.revision,
            active: index(&row.active),
            standby: row.standby.as_ref().map(index),
            fill: row.fill.as_ref().map(index),
            flags: u8::from(row.ready)
                | u8::from(row.released) << 1
                | u8::from(row.lost) << 2
                | u8::from(row.retiring) << 3
                | u8::from(row.removing) << 4
                | u8::from(row.able == Some(true)) << 5
                | u8::from(row.able == Some(false)) << 6,
            base: row.base,
            spec: row.spec,
        });
        Self {
            version: table.version,
            voters: side(&table.voters),
            optional: Optional::from(Records {
                incoming: table.incoming.as_ref().map(side),
                jobs: List::capped(table.jobs),
                routes: List::capped(table.routes),
                scales: List::capped(table.scales),
                power: List::capped(table.power),
                extensions: table.extensions,
            }),
            rows: List::capped(rows),
            nodes: List::capped(nodes.iter().copied()),
            orders: List::capped(table.orders),
            drained: List::capped(table.drained.iter().map(index)),
            leaving: List::capped(table.leaving.iter().map(index)),
        }
    }
}

/// Why a table cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum InvalidTable {
    /// The table names a board that it does not list, has no voters, or its rows are not sorted.
    #[error("a table that contradicts itself")]
    Inconsistent,
    #[error(transparent)]
    Extension(#[from] ExtensionError),
}

impl TryFrom<Compact> for Table {
    type Error = InvalidTable;

    fn try_from(compact: Compact) -> Result<Self, InvalidTable> {
        let node = |index: u16| {
            compact.nodes.get(usize::from(index)).copied().ok_or(InvalidTable::Inconsistent)
        };
        let side = |side: &List<u16, VOTERS_MAX>| {
            let nodes = side.iter().map(|index| node(*index)).collect::<Result<Vec<_>, _>>()?;
            Ok::<_, InvalidTable>(List::capped(nodes))
        };
        let Records { incoming, jobs, routes, scales, power, extensions } = compact.optional.into();
        extensions.check()?;
        let mut rows = Vec::with_capacity(compact.rows.len());
        for row in &compact.rows {
            rows.push(row.expand(compact.version.generation, node)?);
        }
        let sorted = rows.windows(2).all(|w| key(&w[0]) < key(&w[1]))
            && jobs.is_sorted_by(|one, next| one.service < next.service)
            && power.is_sorted_by(|one, next| one.node < next.node)
            && routes.is_sorted_by(|one, next| one.service < next.service)
            && scales.is_sorted_by(|one, next| one.service < next.service);
        let voters: Voters = side(&compact.voters)?;
        if !sorted || voters.is_empty() {
            return Err(InvalidTable::Inconsistent);
        }
        let incoming = incoming.as_ref().map(side).transpose()?;
        if incoming.as_ref().is_some_and(|incoming| incoming.is_empty()) {
            return Err(InvalidTable::Inconsistent);
        }
        let orders = compact.orders.into_vec();
        let nodes = |of: &List<u16, DRAINED_MAX>| {
            of.iter().map(|index| node(*index)).collect::<Result<Vec<_>, _>>()
        };
        let drained = nodes(&compact.drained)?;
        let leaving = nodes(&compact.leaving)?;
        Ok(Self {
            version: compact.version,
            voters,
            incoming,
            rows,
            orders,
            drained,
            leaving,
            jobs: jobs.into_vec(),
            routes: routes.into_vec(),
            scales: scales.into_vec(),
            power: power.into_vec(),
            extensions,
        })
    }
}

fn key(row: &Row) -> (&str, u16) {
    (&row.service, row.ordinal)
}

/// For tests.
#[cfg(test)]
pub(crate) mod samples {
    use super::*;

    /// A row of the third epoch, which continues the second one, with a ready standby.
    pub(crate) fn row(service: &str, active: NodeId, standby: Option<NodeId>) -> Row {
        Row {
            generation: Generation(0),
            service: Name::capped(service),
            ordinal: 0,
            epoch: Epoch(3),
            previous: Epoch(2),
            revision: 9,
            active,
            standby,
            ready: true,
            able: None,
            fill: None,
            released: false,
            lost: false,
            retiring: false,
            removing: false,
            base: CheckpointId { epoch: Epoch(2), seq: 40 },
            spec: [5; 32],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;

    fn node(n: u8) -> NodeId {
        crate::base::id::PublicKey([n; 32])
    }

    fn table() -> Table {
        let row = |service: &str, active, standby| Row {
            fill: Some(node(7)),
            lost: true,
            ..samples::row(service, active, standby)
        };
        Table {
            version: Version { generation: Generation(0), term: Term(4), number: 12 },
            voters: List::capped([node(1), node(2), node(3)]),
            incoming: Some(List::capped([node(1), node(2), node(4)])),
            rows: vec![row("api", node(1), Some(node(9))), row("db", node(8), None)],
            orders: vec![(7, 1_800_000_000)],
            drained: vec![node(9)],
            leaving: vec![node(8)],
            jobs: Vec::new(),
            routes: Vec::new(),
            scales: Vec::new(),
            power: Vec::new(),
            extensions: Extensions::default(),
        }
    }

    #[test]
    fn a_table_reads_back_and_a_row_is_small() {
        let bytes = codec::encode(&table()).unwrap();
        assert_eq!(codec::decode::<Table>(&bytes).unwrap(), table());
        let mut big = table();
        big.rows = (0..ROWS_MAX)
            .map(|n| Row {
                service: Name::capped(&format!("service-{n:04}")),
                ..table().rows[0].clone()
            })
            .collect();
        let bytes = codec::encode(&big).unwrap();
        assert!(bytes.len() / ROWS_MAX <= 128, "{} bytes", bytes.len());
        assert_eq!(codec::decode::<Table>(&bytes).unwrap(), big);
    }

    #[test]
    fn a_row_of_an_old_generation_is_older_than_one_of_a_new_generation() {
        let version = Version { generation: Generation(1 << 16), term: Term(1), number: 13 };
        let former = Row { epoch: Epoch(90), revision: 500, ..table().rows[0].clone() };
        let recovered = table().recovered(version, node(4));
        let current = recovered.row(&former.instance()).unwrap();
        assert!(current.age() > former.age());
        assert_eq!((current.epoch, current.active), (Epoch(3), node(1)), "epoch and active stay");
        assert_eq!(recovered.electorate(), BTreeSet::from([node(4)]));
    }

    #[test]
    fn while_the_voters_change_a_majority_of_both_sides_is_needed() {
        let agree = |nodes: &[u8]| {
            let nodes: Vec<NodeId> = nodes.iter().map(|n| node(*n)).collect();
            table().is_majority(|n| nodes.contains(n))
        };
        assert!(agree(&[1, 2]));
        assert!(!agree(&[1, 4]), "the old voters have not agreed (rule `joint-majority`)");
        assert!(!agree(&[1, 3]), "the new voters have not agreed (rule `joint-majority`)");
        assert!(agree(&[1, 3, 4]));
    }

    #[test]
    fn a_table_whose_service_could_lead_out_of_the_data_folder_is_refused() {
        let with = |service: &str| {
            let rows = vec![samples::row(service, node(1), None)];
            codec::decode::<Table>(&codec::encode(&Table { rows, ..table() }).unwrap())
        };
        assert!(with("kv").is_ok());
        assert!(with("../kv").is_err());
    }

    #[test]
    fn a_table_with_an_index_out_of_range_is_refused() {
        let mut compact = Compact::from(table());
        compact.rows =
            List::capped(compact.rows.into_iter().map(|row| CompactRow { active: 999, ..row }));
        let bytes = codec::encode(&compact).unwrap();
        assert!(codec::decode::<Table>(&bytes).is_err());
    }
}
