//! The journal: what a node must remember, as checksummed frames in one append-only file.
//!
//! The node gives [`Record`]s to the driver. The driver appends them as [`frame`]s and syncs the file. After
//! a crash, [`scan`] reads them back into a [`Durable`]. The file stays small: when it has grown enough
//! ([`wants_compaction`]), the driver replaces it by a [`snapshot`] of the `Durable`.
//!
//! ```text
//! file  = MAGIC frame*
//! frame = len u32 LE | synced u64 LE | body (len bytes) | first 8 bytes of BLAKE3(len, synced, body)
//! ```
//!
//! `synced` says how many bytes of the file were safely on disk when the frame was written. It tells two
//! kinds of damage apart. An unreadable end that was never synced is normal after a power cut, and is cut
//! off. Damage before that point means that promises may be lost, so the node must not start (rule
//! `damaged-journal-stops`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::config::Enrollment;
use crate::base::bounded::List;
use crate::base::codec::{self, CodecError};
use crate::base::id::{Epoch, Incarnation, MeshId, NodeId, PublicKey, Term};
use crate::base::signed::Signed;
use crate::service::order::{Instance, SignedOrder};
use crate::state::holdings::{Held, PINNED_MAX};
use crate::state::specs::{ORDERS_OPEN_MAX, SpecHash};
use crate::state::table::{CheckpointId, Row, Table, Version};
use crate::state::voters::KnownVoters;
use crate::trust::record::Admission;
use crate::trust::secrets::KeptKeys;
use crate::trust::ticket::{Credential, Revocation, Revoked};
use crate::wire::gossip::Joined;

/// The name in release 0.1.0.
#[doc(hidden)]
pub type Tenure = KnownAssignment;

/// The first bytes of a journal: a name and a format version.
pub const MAGIC: &[u8; 8] = b"hedgejr1";
/// The largest body of a frame, bytes.
pub const BODY_BYTES_MAX: usize = 256 * 1024;
/// A journal below this size is not compacted, bytes.
pub const COMPACT_BYTES_MIN: u64 = 64 * 1024;
/// The most orders that are kept although no row refers to them yet. A placement table that refers to them may still be
/// in transit.
pub const SPECS_UNNAMED_MAX: usize = ORDERS_OPEN_MAX;

const HEAD_BYTES: usize = 12;
const SUM_BYTES: usize = 8;

/// One thing to remember. The number, order and fields of the variants are part of the file format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Record {
    /// The mesh that this node belongs to, and the chain of signatures that admits the node. A node never changes its
    /// mesh. A node that left and comes back with a new ticket writes this record again.
    Belongs {
        /// The mesh's root key.
        root: PublicKey,
        /// The chain: ticket and node key.
        credential: Credential,
    },
    /// The signed statement of the member that admitted this node.
    Admission(Signed<Admission>),
    /// Every incarnation up to this one may have been used (rule `reserved-incarnations`).
    Incarnations {
        /// Inclusive.
        upto: Incarnation,
    },
    /// A member: its addresses for the time after a restart, and the signatures that admit it.
    Member(Box<Joined>),
    /// Forget this member.
    Forget(NodeId),
    /// A ticket or a node was revoked.
    Revocation(Box<Signed<Revocation>>),
    /// This node left the mesh on purpose and must not come back by itself.
    Left,
    /// The newest term that this node took part in, its vote, and the longest lease that it promised.
    Term {
        /// The term.
        term: Term,
        /// The board that got the vote.
        vote: Option<NodeId>,
        /// Milliseconds.
        lease_ms: u32,
    },
    /// The newest table that this node has as a voter or as a future voter, even if no quorum has stored the table yet.
    Table(Box<Table>),
    /// The key that this journal belongs to. This is the first record of every journal. If a board has a key but lacks
    /// this record, the board has lost its promises, and the key must not be used again.
    Identity(NodeId),
    /// An order that rows of the table name by its hash.
    Spec(Box<SignedOrder>),
    /// A row that names this board.
    Assigned(Box<Row>),
    /// This board no longer has a role for that instance.
    Unassigned(Instance),
    /// This board is about to start the instance under that epoch. From now on it may hold a state that no
    /// other board has.
    Began(Instance, Epoch),
    /// This board gave up its epoch in favour of another board, and never starts the instance under that
    /// epoch again (rules `durable-before-sent`, `released-epoch-ends`).
    Released {
        /// The instance.
        instance: Instance,
        /// The epoch that was given up.
        epoch: Epoch,
        /// The board that continues.
        to: NodeId,
        /// The last state.
        last: CheckpointId,
    },
    /// This board, as the active, no longer relies on its former standby. The future standby has its first copy, and
    /// replaces the former standby (rules `durable-before-sent`, `both-while-switching`).
    Switching {
        /// The instance.
        instance: Instance,
        /// The revision of the row that names the future standby.
        revision: u64,
    },
    /// This board has acted on a table of that version. After a restart the board accepts no older table.
    LastTableActedOn(Version),
    /// The store keeps these states of an instance until others are pinned.
    Pinned {
        /// The instance.
        instance: Instance,
        /// The states. An empty list unpins all.
        states: List<CheckpointId, PINNED_MAX>,
    },
    /// The longest lease that this board grants to actives. After a restart it stays silent for that long.
    Grants {
        /// Milliseconds.
        lease_ms: u32,
    },
    /// The voters that this board knows, and the signed tables that prove them to other boards (rule `signed-tables`).
    Voters(Box<KnownVoters>),
    /// The keys for the secrets of an instance. An empty list forgets them.
    Key(Instance, KeptKeys),
    /// After a restart, this board never starts the instance under the epoch of the trial (rule `failed-trial-ends`). A
    /// record with epoch 0 takes that back.
    TrialFailed(Instance, FailedTrial),
    /// The order by which a member counts as left, until the next [`Record::Member`] of that board. It is an
    /// operator's order, or a wrapper around the member's own signed leave.
    Forgotten(Box<SignedOrder>),
    /// This board, as the active, may report its standby as ready to the master. So every fsync needs the confirmation
    /// of the standby until the row has changed (rule `vouched-before-claimed`).
    Vouched {
        /// The instance.
        instance: Instance,
        /// The revision of the row.
        revision: u64,
    },
    /// If this board gets that epoch of the instance, an operator has recovered the instance from this board (rule
    /// `recovery-is-remembered`). None deletes the entry.
    Recovers(Instance, Option<Epoch>),
}

/// A new version of a service that has failed its trial. Its writes are discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedTrial {
    /// The epoch of the trial.
    pub epoch: Epoch,
    /// The order of the new version.
    pub tried: SpecHash,
    /// The order of the old version.
    pub old: SpecHash,
}

/// Everything that a node remembers across restarts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Durable {
    /// The mesh, once this node belongs to one.
    pub belonging: Option<Enrollment>,
    /// The signed statement of the member that admitted this node.
    pub admission: Option<Signed<Admission>>,
    /// The highest incarnation that may have been used.
    pub incarnation: Incarnation,
    /// Members by id.
    pub members: BTreeMap<NodeId, Joined>,
    /// Revocations by target.
    pub revocations: BTreeMap<Revoked, Signed<Revocation>>,
    /// True after this node left the mesh on purpose.
    pub left: bool,
    /// Term, vote and lease that this node remembers as a voter.
    pub voter: VoterState,
    /// The newest table that this node has as a voter or as a future voter.
    pub table: Option<Table>,
    /// The key that the journal belongs to.
    pub identity: Option<NodeId>,
    /// Orders by hash.
    pub specs: BTreeMap<SpecHash, SignedOrder>,
    /// The hashes of the newest orders, oldest first. An order is written before the row that names it.
    pub newest_specs: VecDeque<SpecHash>,
    /// The instances whose rows name this board.
    pub assigned: BTreeMap<Instance, KnownAssignment>,
    /// States that the store keeps until others are pinned.
    pub pinned: Held,
    /// The version of the newest table that this board has acted on.
    pub last_table_acted_on: Version,
    /// The longest lease that this board may have granted to an active, milliseconds.
    pub grants_ms: u32,
    /// The voters that this board knows.
    pub voters: KnownVoters,
    /// The keys for the secrets of instances.
    pub keys: BTreeMap<Instance, KeptKeys>,
    /// The members that have left or were forgotten, each with the order of its [`Record::Forgotten`].
    pub forgotten: BTreeMap<NodeId, SignedOrder>,
    /// The epochs with which an operator recovers instances from this board.
    pub recoveries: BTreeMap<Instance, Epoch>,
}

/// The promises that a voter remembers across restarts.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct VoterState {
    /// The newest term that the voter took part in.
    pub term: Term,
    /// The board that got its vote in that term.
    pub vote: Option<NodeId>,
    /// The longest lease that the voter ever promised, milliseconds. After a restart the voter stays silent for that
    /// long.
    pub lease_ms: u32,
}

impl Record {
    /// Says that no claim has made the standby of this row ready, until a [`Record::Vouched`] follows.
    ///
    /// The revision is inverted. So release 0.4.0 can read the record, and finds that it is about no row.
    pub(crate) fn without_claim(row: &Row) -> Self {
        Self::Vouched { instance: row.instance(), revision: !row.revision }
    }

    /// Whether this record says that no claim has been made.
    #[doc(hidden)]
    pub fn is_without_claim(&self) -> bool {
        matches!(self, Self::Vouched { revision, .. } if revision.leading_ones() > 0)
    }
}

/// An instance whose row names this board, as remembered across restarts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownAssignment {
    /// The row that names this board.
    pub row: Row,
    /// The newest epoch under which the instance may have been started here.
    pub began: Option<Epoch>,
    /// The epoch that this board gave up, its successor, and the last state.
    pub released: Option<(Epoch, NodeId, CheckpointId)>,
    /// The revision of the row from which the active no longer relies on the former standby.
    pub switching: Option<u64>,
    /// The last trial that has failed here.
    pub failed_trial: Option<FailedTrial>,
    /// The revision of the row under which the active may have reported the standby as ready.
    pub vouched: Option<u64>,
}

impl KnownAssignment {
    /// For a row that this board has just learnt.
    pub fn new(row: Row) -> Self {
        Self {
            row,
            began: None,
            released: None,
            switching: None,
            failed_trial: None,
            vouched: None,
        }
    }

    /// Whether the row has [`Record::without_claim`]. Release 0.4.0 may have sent a claim that its journal lacks.
    pub(crate) fn is_without_claim(&self) -> bool {
        self.vouched == Some(!self.row.revision)
    }

    fn records(&self) -> Vec<Record> {
        let instance = self.row.instance();
        let mut records = vec![Record::Assigned(Box::new(self.row.clone()))];
        records.extend(self.began.map(|epoch| Record::Began(instance.clone(), epoch)));
        if let Some((epoch, to, last)) = self.released {
            records.push(Record::Released { instance: instance.clone(), epoch, to, last });
        }
        records.extend(self.failed_trial.map(|it| Record::TrialFailed(instance.clone(), it)));
        records.extend(
            self.vouched.map(|revision| Record::Vouched { instance: instance.clone(), revision }),
        );
        records.extend(self.switching.map(|revision| Record::Switching { instance, revision }));
        records
    }
}

/// The result of a [`scan`].
#[derive(Debug)]
pub struct Scan {
    /// The result of applying all readable records.
    pub durable: Durable,
    /// The length of the readable part. Cut the file here before appending.
    pub len: u64,
    /// The number of bytes after the readable part. These bytes were never synced.
    pub torn: u64,
}

/// Why a journal cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScanError {
    /// Another kind of file, or a later format.
    #[error("this is not a Hedgerow journal of format 1")]
    NotAJournal,
    /// Damage in bytes that had been synced.
    #[error(
        "the journal is damaged at byte {at}, although everything up to byte {synced} had been written safely: the disk is failing. Promises may be lost, so this board does not start; move its data folder away and join again with a ticket"
    )]
    Rot {
        /// The start of the first unreadable frame.
        at: u64,
        /// How many bytes had been synced.
        synced: u64,
    },
    /// A complete frame with a record that this version does not know.
    #[error(
        "the journal holds a record at byte {at} that this version does not know ({error}): it was written by a newer Hedgerow; start that version"
    )]
    Newer {
        /// The start of the frame.
        at: u64,
        /// The error of the decoder.
        error: CodecError,
    },
}

impl Durable {
    /// Adds one record.
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::Belongs { root, credential } => self.belong(root, credential),
            Record::Admission(admission) => self.admission = Some(admission),
            Record::Incarnations { upto } => self.incarnation = self.incarnation.max(upto),
            Record::Member(joined) => self.remember(*joined),
            Record::Forget(node) => {
                self.members.remove(&node);
                self.forgotten.remove(&node);
            }
            Record::Forgotten(order) => {
                self.forgotten.extend(order.forgets().map(|(node, _)| (node, *order)));
            }
            Record::Revocation(signed) => {
                if let Ok(revocation) = signed.peek() {
                    self.revocations.insert(revocation.target, *signed);
                }
            }
            Record::Left => self.left = true,
            Record::Term { term, vote, lease_ms } => {
                self.voter = VoterState { term, vote, lease_ms };
            }
            Record::Table(table) => self.accept(*table),
            Record::Identity(node) => self.identity = Some(node),
            Record::Spec(order) => {
                let hash = order.hash();
                self.newest_specs.retain(|known| *known != hash);
                if self.newest_specs.len() >= SPECS_UNNAMED_MAX {
                    self.newest_specs.pop_front();
                }
                self.newest_specs.push_back(hash);
                self.specs.insert(hash, *order);
            }
            Record::Assigned(row) => match self.assigned.get_mut(&row.instance()) {
                Some(known) => known.row = *row,
                None => drop(self.assigned.insert(row.instance(), KnownAssignment::new(*row))),
            },
            Record::Unassigned(instance) => {
                self.assigned.remove(&instance);
            }
            Record::Began(instance, epoch) => {
                self.change(&instance, |known| known.began = Some(epoch));
            }
            Record::Released { instance, epoch, to, last } => {
                self.change(&instance, |known| known.released = Some((epoch, to, last)));
            }
            Record::Switching { instance, revision } => {
                self.change(&instance, |known| known.switching = Some(revision));
            }
            Record::Vouched { instance, revision } => {
                self.change(&instance, |known| known.vouched = Some(revision));
            }
            Record::Recovers(instance, Some(epoch)) => _ = self.recoveries.insert(instance, epoch),
            Record::Recovers(instance, None) => _ = self.recoveries.remove(&instance),
            Record::TrialFailed(instance, trial) => {
                self.change(&instance, |known| known.failed_trial = Some(trial));
            }
            Record::Pinned { instance, states } if states.is_empty() => {
                self.pinned.remove(&instance);
            }
            Record::Pinned { instance, states } => {
                self.pinned.insert(instance, states.iter().copied().collect());
            }
            Record::LastTableActedOn(version) => {
                self.last_table_acted_on = self.last_table_acted_on.max(version)
            }
            Record::Grants { lease_ms } => self.grants_ms = self.grants_ms.max(lease_ms),
            Record::Voters(known) => self.voters = *known,
            Record::Key(instance, keys) if keys.is_empty() => drop(self.keys.remove(&instance)),
            Record::Key(instance, keys) => drop(self.keys.insert(instance, keys)),
        }
    }

    fn remember(&mut self, joined: Joined) {
        if let Ok(record) = joined.record.peek() {
            self.members.insert(record.node, joined);
            self.forgotten.remove(&record.node);
        }
    }

    fn belong(&mut self, root: PublicKey, credential: Credential) {
        let mesh = MeshId::of_root(&root);
        // An admission by the old ticket does not count for the new one.
        let ticket = credential.ticket.digest();
        let by_this_ticket = |by: &Signed<Admission>| by.peek().is_ok_and(|a| a.ticket == ticket);
        self.admission = self.admission.take().filter(by_this_ticket);
        self.belonging = Some(Enrollment { root, mesh, credential });
        self.left = false;
    }

    fn change(&mut self, instance: &Instance, edit: impl FnOnce(&mut KnownAssignment)) {
        if let Some(known) = self.assigned.get_mut(instance) {
            edit(known);
        }
    }

    /// Stores a table. If this board was the only voter of the former table, the board has acted on the former
    /// table, although the new table may need more voters. A lower version replaces only a table that was never
    /// announced (rule `old-voter-catches-up`).
    fn accept(&mut self, table: Table) {
        let version = table.version;
        if let Some(former) = self.table.replace(table)
            && former.version <= version
            && former.electorate().into_iter().eq(self.identity)
        {
            self.last_table_acted_on = self.last_table_acted_on.max(former.version);
        }
    }

    /// The orders that a row names, and the newest ones, which may not have a row yet.
    fn live_specs(&self) -> impl Iterator<Item = &SignedOrder> {
        let rows = self.table.iter().flat_map(|table| &table.rows);
        let rows = rows.chain(self.assigned.values().map(|known| &known.row));
        let mut older: BTreeSet<SpecHash> = rows.map(|row| row.spec).collect();
        // A trial may return to its old order.
        older.extend(self.assigned.values().filter_map(|known| Some(known.failed_trial?.old)));
        older.retain(|hash| !self.newest_specs.contains(hash));
        let live = older.into_iter().chain(self.newest_specs.iter().copied());
        live.filter_map(|hash| self.specs.get(&hash))
    }

    /// The shortest list of records that rebuilds this value.
    pub fn records(&self) -> Vec<Record> {
        let mut records: Vec<Record> = self.identity.map(Record::Identity).into_iter().collect();
        if let Some(Enrollment { root, credential, .. }) = &self.belonging {
            records.push(Record::Belongs { root: *root, credential: credential.clone() });
        }
        records.extend(self.admission.clone().map(Record::Admission));
        if self.incarnation > Incarnation(0) {
            records.push(Record::Incarnations { upto: self.incarnation });
        }
        records
            .extend(self.members.values().map(|joined| Record::Member(Box::new(joined.clone()))));
        records.extend(
            self.revocations.values().map(|signed| Record::Revocation(Box::new(signed.clone()))),
        );
        records.extend(self.forgotten.values().map(|it| Record::Forgotten(Box::new(it.clone()))));
        records.extend(self.left.then_some(Record::Left));
        let VoterState { term, vote, lease_ms } = self.voter;
        if self.voter != VoterState::default() {
            records.push(Record::Term { term, vote, lease_ms });
        }
        records.extend(self.table.clone().map(|table| Record::Table(Box::new(table))));
        records.extend(self.live_specs().map(|order| Record::Spec(Box::new(order.clone()))));
        records.extend(self.assigned.values().flat_map(KnownAssignment::records));
        records.extend(self.pinned.iter().map(|(instance, states)| Record::Pinned {
            instance: instance.clone(),
            states: List::capped(states.iter().copied()),
        }));
        records.extend(self.keys.iter().map(|(of, key)| Record::Key(of.clone(), key.clone())));
        let recoveries = self.recoveries.iter();
        records.extend(recoveries.map(|(of, epoch)| Record::Recovers(of.clone(), Some(*epoch))));
        if self.last_table_acted_on != Version::default() {
            records.push(Record::LastTableActedOn(self.last_table_acted_on));
        }
        if self.grants_ms > 0 {
            records.push(Record::Grants { lease_ms: self.grants_ms });
        }
        if self.voters != KnownVoters::default() {
            records.push(Record::Voters(Box::new(self.voters.clone())));
        }
        records
    }
}

/// The bytes to append for `record`. `synced` is the number of bytes of the file that are known to be synced.
///
/// # Errors
/// `TooLarge` if the record exceeds [`BODY_BYTES_MAX`]: then a limit in this program is wrong.
pub fn frame(record: &Record, synced: u64) -> Result<Vec<u8>, CodecError> {
    let body = codec::encode(record)?;
    let len = u32::try_from(body.len()).expect("the codec limits it to a frame");
    let mut frame = Vec::with_capacity(HEAD_BYTES + body.len() + SUM_BYTES);
    frame.extend_from_slice(&len.to_le_bytes());
    frame.extend_from_slice(&synced.to_le_bytes());
    frame.extend_from_slice(&body);
    let sum = checksum(&frame);
    frame.extend_from_slice(&sum);
    Ok(frame)
}

/// A whole new file with the content of `durable`.
///
/// # Errors
/// As for [`frame`].
pub fn snapshot(durable: &Durable) -> Result<Vec<u8>, CodecError> {
    let mut file = MAGIC.to_vec();
    for record in durable.records() {
        file.extend_from_slice(&frame(&record, 0)?);
    }
    Ok(file)
}

/// Whether a file of `len` bytes should be replaced; `snapshot_len` is the length of its last snapshot.
pub fn wants_compaction(len: u64, snapshot_len: u64) -> bool {
    len >= COMPACT_BYTES_MIN.max(snapshot_len.saturating_mul(4))
}

/// Reads a journal back. An empty file is an empty journal.
///
/// # Errors
/// Damage to bytes that had been synced, or a file that is no journal of this format.
pub fn scan(file: &[u8]) -> Result<Scan, ScanError> {
    if file.len() < MAGIC.len() && MAGIC.starts_with(file) {
        let torn = file.len() as u64;
        return Ok(Scan { durable: Durable::default(), len: 0, torn });
    }
    if !file.starts_with(MAGIC) {
        return Err(ScanError::NotAJournal);
    }
    let mut durable = Durable::default();
    let mut at = MAGIC.len();
    while at < file.len() {
        let Some((_, body, len)) = frame_at(file, at) else {
            let first_bad = at as u64;
            if let Some(synced) = synced_beyond(file, at, first_bad) {
                return Err(ScanError::Rot { at: first_bad, synced });
            }
            return Ok(Scan { durable, len: first_bad, torn: (file.len() - at) as u64 });
        };
        let record =
            codec::decode(body).map_err(|error| ScanError::Newer { at: at as u64, error })?;
        durable.apply(record);
        at += len;
    }
    Ok(Scan { durable, len: at as u64, torn: 0 })
}

/// `(synced, body, bytes of the whole frame)` of the frame at `at`, if it is complete and its checksum fits.
fn frame_at(file: &[u8], at: usize) -> Option<(u64, &[u8], usize)> {
    let head = file.get(at..at + HEAD_BYTES)?;
    let len = u32::from_le_bytes(head[..4].try_into().ok()?) as usize;
    if len == 0 || len > BODY_BYTES_MAX {
        return None;
    }
    let synced = u64::from_le_bytes(head[4..].try_into().ok()?);
    let sum_at = at + HEAD_BYTES + len;
    let sum = file.get(sum_at..sum_at + SUM_BYTES)?;
    if checksum(&file[at..sum_at]) != sum {
        return None;
    }
    Some((synced, &file[at + HEAD_BYTES..sum_at], HEAD_BYTES + len + SUM_BYTES))
}

/// Searches after a damaged frame for a valid frame which proves that bytes past `bad` had been synced.
fn synced_beyond(file: &[u8], from: usize, bad: u64) -> Option<u64> {
    (from + 1..file.len()).find_map(|at| {
        let (synced, ..) = frame_at(file, at)?;
        (synced > bad && synced <= at as u64).then_some(synced)
    })
}

fn checksum(bytes: &[u8]) -> [u8; SUM_BYTES] {
    let mut sum = [0; SUM_BYTES];
    sum.copy_from_slice(&blake3::hash(bytes).as_bytes()[..SUM_BYTES]);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::service::order::{Action, samples};

    fn stop(n: u64) -> SignedOrder {
        samples::order(n, Action::Stop(Text::capped("kv")))
    }

    fn record(n: u64) -> Record {
        Record::Incarnations { upto: Incarnation(n) }
    }

    /// A journal of `count` records. Each was synced before the next one was written.
    fn journal(count: u64) -> (Vec<u8>, Vec<usize>) {
        let mut file = MAGIC.to_vec();
        let mut ends = vec![file.len()];
        for n in 1..=count {
            let synced = file.len() as u64;
            file.extend(frame(&record(n), synced).unwrap());
            ends.push(file.len());
        }
        (file, ends)
    }

    #[test]
    fn a_torn_end_is_cut_off_and_everything_before_it_stays() {
        let (file, ends) = journal(5);
        for cut in 0..=file.len() {
            let scan = scan(&file[..cut]).unwrap();
            let complete = ends.iter().filter(|end| **end <= cut).count().saturating_sub(1);
            assert_eq!(scan.durable.incarnation, Incarnation(complete as u64), "cut at {cut}");
            assert_eq!(scan.len + scan.torn, cut as u64);
        }
    }

    #[test]
    fn a_flipped_bit_in_synced_bytes_is_damage_and_no_torn_end() {
        let (file, ends) = journal(5);
        // No later frame proves that the last one was synced; all others are proved.
        for at in MAGIC.len()..ends[4] {
            for bit in 0..8 {
                let mut corrupt = file.clone();
                corrupt[at] ^= 1 << bit;
                assert!(
                    matches!(scan(&corrupt), Err(ScanError::Rot { .. })),
                    "bit {bit} of byte {at} flipped unnoticed"
                );
            }
        }
    }

    #[test]
    fn unsynced_sectors_that_were_lost_are_a_torn_end_even_if_later_ones_arrived() {
        let mut file = journal(1).0;
        let synced = file.len() as u64;
        let first = frame(&record(2), synced).unwrap();
        let hole = file.len()..file.len() + first.len();
        file.extend(first);
        file.extend(frame(&record(3), synced).unwrap());
        file[hole].fill(0);
        let scan = scan(&file).unwrap();
        assert_eq!((scan.durable.incarnation, scan.len), (Incarnation(1), synced));
    }

    #[test]
    fn a_snapshot_reads_back_as_the_content_it_was_made_from() {
        let durable = scan(&journal(5).0).unwrap().durable;
        assert_eq!(scan(&snapshot(&durable).unwrap()).unwrap().durable, durable);
    }

    /// Found by netsim: swarm/1 nodes=5 schedule=chaos seed=20760.
    #[test]
    fn an_order_that_no_row_names_yet_survives_a_compaction() {
        let mut durable = scan(&journal(1).0).unwrap().durable;
        let orders: Vec<SignedOrder> = (0..3).map(stop).collect();
        for order in &orders {
            durable.apply(Record::Spec(Box::new(order.clone())));
        }
        let kept = scan(&snapshot(&durable).unwrap()).unwrap().durable;
        assert_eq!(kept, durable);
        assert!(orders.iter().all(|order| kept.specs.contains_key(&order.hash())));
    }

    #[test]
    fn orders_that_no_row_names_do_not_fill_the_journal() {
        let mut durable = Durable::default();
        for n in 0..=SPECS_UNNAMED_MAX as u64 {
            durable.apply(Record::Spec(Box::new(stop(n))));
        }
        let kept = scan(&snapshot(&durable).unwrap()).unwrap().durable;
        assert_eq!(kept.specs.len(), SPECS_UNNAMED_MAX);
        assert!(!kept.specs.contains_key(&stop(0).hash()), "the oldest one goes first");
    }

    #[test]
    fn another_file_is_not_mistaken_for_a_journal() {
        assert_eq!(scan(b"#!/bin/sh\n").unwrap_err(), ScanError::NotAJournal);
        assert_eq!(scan(b"").unwrap().len, 0);
    }
}
