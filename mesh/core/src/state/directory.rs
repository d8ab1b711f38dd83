//! The directory: every board's copy of the placement table, and where services can be reached. Data without behaviour.
//!
//! A master announces each committed table. Members forward the table and keep the newest one. This copy may be old. It
//! says which board to ask, and never which board may run a service.
//!
//! A table is trusted if the voters that this board knows have signed it (rule `signed-tables`, in
//! [`voters`](super::voters)). Otherwise the board asks for a *proof*: the signed changes that lead to the new voters.
//! Only the active of a row is trusted about where its service can be reached (rule `active-says-where`).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::table::{ROWS_MAX, Row, Table, Version, Voters};
use super::voters::{KnownVoters, SignedTable, VoterChange};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::service::networks::Offer;
use crate::service::order::{Instance, Order, Reach, Serving, SignedOrder};
use crate::service::placement::Need;
use crate::service::spec::Publish;
use crate::state::scales::Why;
use crate::trust::record::Name;
use crate::wire::gossip::Fact;

/// Instances whose addresses are kept.
pub const SERVING_MAX: usize = 2 * ROWS_MAX;
/// A board is asked for a proof at most once in this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A committed table and the master that announced it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Announcement {
    /// The master that announced it.
    pub master: NodeId,
    /// The table.
    pub table: Table,
}

/// The newest announcement, and where services can be reached.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Directory {
    /// This board ignores tables older than this one: it acted on this version before it restarted.
    floor: Version,
    newest: Option<SignedTable>,
    /// Until a table arrives: the rows of the instances that this board runs alone.
    sole_rows: Vec<Row>,
    voters: KnownVoters,
    /// The voters of this board's own table, if it is a voter.
    own: Voters,
    /// The boards that have a role in this board's own table, if they are two.
    own_pair: Option<[NodeId; 2]>,
    /// A newer table that this board cannot verify.
    doubted: Option<Doubted>,
    /// When this board last asked for the proof of an unverified table.
    asked_at: Option<Time>,
    /// When this board last asked these boards for such a proof.
    asked: BTreeMap<NodeId, Time>,
    serving: BTreeMap<Instance, Statements>,
    /// How clients reach each instance wherever it runs, according to the last trusted statement. The entry stays while
    /// another board takes over.
    reach: BTreeMap<Instance, (Reach, Offer)>,
    /// What each instance needs, according to the last trusted statement. The entry stays for as long as the row.
    needs: BTreeMap<Instance, Need>,
    /// How often something changed that can lead clients to another address.
    moves: u64,
}

/// A table that this board cannot verify: the known voters have not signed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Doubted {
    /// Its version.
    pub version: Version,
    /// The board that sent it.
    pub by: NodeId,
    /// When this board received the first unverified table that is still unresolved.
    pub since: Time,
    /// Its voters, until this board asks them for the proof.
    unasked: BTreeSet<NodeId>,
}

/// The signed reports about one instance. At least one of the two is present.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Statements {
    /// The newest statement of the row's active, under the row's epoch. Only this statement is trusted.
    of_active: Option<Statement>,
    /// A newer statement, or the only one. It becomes trusted if a later table names its sender: that table may still
    /// be in transit.
    other: Option<Statement>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Statement {
    content: Serving,
    signed: Signed<Serving>,
}

impl Statements {
    fn iter(&self) -> impl Iterator<Item = &Statement> {
        self.of_active.iter().chain(&self.other)
    }

    /// Whether this statement says nothing new.
    fn is_known(&self, content: &Serving, row: Option<&Row>) -> bool {
        let newer = |known: &Statement| known.content.age() >= content.age();
        match is_of_active(content, row) {
            true => self.of_active.as_ref().is_some_and(newer),
            false => self.iter().any(newer),
        }
    }

    fn put(&mut self, statement: Statement, row: Option<&Row>) {
        if is_of_active(&statement.content, row) {
            self.other.take_if(|other| other.content.age() <= statement.content.age());
            self.of_active = Some(statement);
        } else {
            self.other = Some(statement);
        }
    }
}

/// Whether this is a statement of the row's active, under the row's epoch.
fn is_of_active(content: &Serving, row: Option<&Row>) -> bool {
    row.is_some_and(|row| row.active == content.node && row.epoch == content.epoch)
}

fn find_row<'a>(
    newest: Option<&'a SignedTable>,
    sole_rows: &'a [Row],
    instance: &Instance,
) -> Option<&'a Row> {
    match newest {
        Some(newest) => newest.announcement.table.row(instance),
        None => sole_rows.iter().find(|row| row.instance() == *instance),
    }
}

impl Directory {
    /// The directory of a board that has acted on the table of version `floor`.
    pub fn new(floor: Version, voters: KnownVoters, own: Voters) -> Self {
        Self { floor, voters, own, ..Self::default() }
    }

    /// The newest announcement.
    pub fn newest(&self) -> Option<&Announcement> {
        self.newest.as_ref().map(|newest| &newest.announcement)
    }

    /// The voters that this board knows.
    pub fn voters(&self) -> &KnownVoters {
        &self.voters
    }

    /// Whether this board trusts the table: the voters that this board knows have signed it.
    pub fn believes(&self, received: &SignedTable) -> bool {
        self.voters.believes(&received.what(), &received.by)
    }

    /// Adopts the voters of a trusted table. Returns whether there is something to store.
    pub fn follow(&mut self, received: &SignedTable) -> bool {
        self.voters.follow(&received.what(), &received.by, &self.own)
    }

    /// Takes the voters of this board's own table, if it is a voter. Returns whether there is something to store.
    pub fn set_own_voters(&mut self, voters: &Voters) -> bool {
        self.own = voters.clone();
        let newest = self.newest.take();
        let changed = newest.as_ref().is_some_and(|newest| self.follow(newest));
        self.newest = newest;
        changed
    }

    /// Notes which boards this board's own table names.
    pub(crate) fn set_own_pair(&mut self, table: &Table) {
        let mut named = table.electorate();
        named.extend(table.rows.iter().flat_map(|row| table.holders(row)));
        self.own_pair = Vec::from_iter(named).try_into().ok();
    }

    /// If this board's own table names only `me` and one other board: that board.
    pub(crate) fn paired_with(&self, me: &NodeId) -> Option<NodeId> {
        self.own_pair.filter(|pair| pair.contains(me))?.into_iter().find(|node| node != me)
    }

    /// Takes a change of the voters, if the ones that this board knows have signed it. Returns whether it did.
    pub fn change_voters(&mut self, change: &VoterChange) -> bool {
        self.voters.learn(change, &self.own)
    }

    /// Takes the board that decides alone after a forced recovery. The caller has checked the order.
    pub fn recover(&mut self, signed: &SignedOrder, order: &Order) -> bool {
        self.voters.recover(signed, order)
    }

    /// Records a newer table that this board cannot verify.
    pub fn doubt(&mut self, table: &Table, by: NodeId, now: Time) {
        let known = self.doubted.as_ref();
        if known.is_none_or(|known| known.version < table.version) {
            let since = known.map_or(now, |known| known.since);
            let (version, unasked) = (table.version, table.electorate());
            self.doubted = Some(Doubted { version, by, since, unasked });
        }
    }

    /// The boards to ask now for the proof of the unverified table. Returns them once for each table, with a rate
    /// limit.
    pub fn to_ask(&mut self, now: Time) -> BTreeSet<NodeId> {
        let is_due = self.asked_at.is_none_or(|at| now.since(at) >= RETRY_INTERVAL);
        match &mut self.doubted {
            Some(doubted) if is_due && !doubted.unasked.is_empty() => {
                self.asked_at = Some(now);
                core::mem::take(&mut doubted.unasked)
            }
            _ => BTreeSet::new(),
        }
    }

    /// Whether this board may ask `node` for a proof now. This is a rate limit, since any message of a peer can trigger
    /// the request.
    pub fn may_ask(&mut self, node: NodeId, now: Time) -> bool {
        self.asked.retain(|_, at| now.since(*at) < RETRY_INTERVAL);
        let may = !self.asked.contains_key(&node);
        if may {
            self.asked.insert(node, now);
        }
        may
    }

    /// A newer table that this board cannot verify.
    pub fn doubted(&self) -> Option<&Doubted> {
        self.doubted.as_ref()
    }

    /// Whether a voter could not sign the newest table.
    pub fn is_open(&self) -> bool {
        self.newest.as_ref().is_some_and(|newest| newest.open)
    }

    /// The newest table, preceded by everything that another board needs to verify it.
    pub fn news(&self) -> impl Iterator<Item = Fact> {
        let recovery = self.voters.recovery().map(|order| Fact::Recovered(Box::new(order.clone())));
        let changes = self.voters.changes().map(|change| Fact::Voters(Box::new(change.clone())));
        recovery.into_iter().chain(changes).chain(self.newest_fact())
    }

    /// The newest table.
    pub fn newest_fact(&self) -> Option<Fact> {
        self.newest.as_ref().map(|newest| Fact::Table(Box::new(newest.clone())))
    }

    /// The newest announcement with its signatures.
    pub(crate) fn newest_signed(&self) -> Option<&SignedTable> {
        self.newest.as_ref()
    }

    /// The version of the newest announcement, or the lowest version if there is none.
    pub fn version(&self) -> Version {
        self.newest().map_or_else(Version::default, |newest| newest.table.version)
    }

    /// Whether a table of this version is newer than the known table, and not below `floor`.
    pub fn is_newer(&self, version: Version) -> bool {
        version > self.version() && version >= self.floor
    }

    /// Keeps an announcement if it is newer than the known one. Returns whether it is. The caller has checked that this
    /// board [trusts](Self::believes) the announcement.
    pub fn put(&mut self, announcement: impl Into<SignedTable>) -> bool {
        let received = announcement.into();
        let newer = self.is_newer(received.announcement.table.version);
        if newer {
            let version = received.announcement.table.version;
            self.doubted.take_if(|doubted| doubted.version <= version);
            self.newest = Some(received);
            self.moves += 1;
            self.judge_statements();
        }
        newer
    }

    /// Decides again which statements are trusted, by the newest table.
    fn judge_statements(&mut self) {
        let row_of =
            |instance: &Instance| find_row(self.newest.as_ref(), &self.sole_rows, instance);
        self.reach.retain(|instance, _| row_of(instance).is_some_and(|row| !row.retiring));
        self.needs.retain(|instance, _| row_of(instance).is_some());
        for (instance, statements) in &mut self.serving {
            let row = row_of(instance);
            let before = core::mem::take(statements);
            for statement in before.of_active.into_iter().chain(before.other) {
                if is_of_active(&statement.content, row) && row.is_some_and(|row| !row.retiring) {
                    self.reach.insert(instance.clone(), statement.content.later.exposure());
                    self.needs.insert(instance.clone(), statement.content.later.need);
                }
                if !statements.is_known(&statement.content, row) {
                    statements.put(statement, row);
                }
            }
        }
    }

    /// The ports that every board answers on, with their services.
    pub fn published(&self) -> impl Iterator<Item = (&Instance, &Publish)> {
        let all = self.reach.iter();
        all.flat_map(|(instance, (reach, _))| {
            reach.published.iter().map(move |one| (instance, one))
        })
    }

    /// How clients reach this instance wherever it runs.
    pub fn reach(&self, instance: &Instance) -> Reach {
        self.reach.get(instance).map(|(reach, _)| reach.clone()).unwrap_or_default()
    }

    /// The bindings and the networks of an instance, as its active has reported them.
    pub(crate) fn offer(&self, instance: &Instance) -> Option<&Offer> {
        self.reach.get(instance).map(|(_, offer)| offer)
    }

    /// What the actives have reported about the ports of their instances.
    pub(crate) fn exposure(&self) -> impl Iterator<Item = (&Instance, &Reach, &Offer)> {
        self.reach.iter().map(|(instance, (reach, offer))| (instance, reach, offer))
    }

    /// The instance that an operator means by the name of a service, or by a name such as `web.2`. Only the table tells them apart.
    pub fn instance_named(&self, name: &Name) -> Instance {
        let row = self.newest().and_then(|newest| newest.table.find(name));
        row.map_or_else(|| Instance { service: name.clone(), ordinal: 0 }, Row::instance)
    }

    /// What an instance needs, if an active has reported it.
    pub(crate) fn need(&self, instance: &Instance) -> Option<Need> {
        self.needs.get(instance).copied()
    }

    /// A number that rises whenever a service may be reached somewhere else.
    pub fn moves(&self) -> u64 {
        self.moves
    }

    /// What a shard has reported about this attempt to retire the last shard of its service.
    pub(crate) fn retired(&self, instance: &Instance, attempt: u64) -> Option<&Result<(), Why>> {
        let received = self.serving(instance)?.later.retired.as_ref();
        received.filter(|received| received.attempt == attempt).map(|received| &received.result)
    }

    /// Where an instance can be reached, as its active says.
    pub fn serving(&self, instance: &Instance) -> Option<&Serving> {
        let statement = self.serving.get(instance)?.of_active.as_ref()?;
        Some(&statement.content)
    }

    /// All statements about where instances can be reached, to pass them on.
    pub fn all_serving(&self) -> impl Iterator<Item = &Signed<Serving>> {
        self.serving.values().flat_map(Statements::iter).map(|statement| &statement.signed)
    }

    /// Whether this node knows an equally new or newer statement. Then the signature of this one need not be
    /// checked.
    pub fn knows_serving(&self, serving: &Serving) -> bool {
        let known = self.serving.get(&serving.instance);
        known.is_some_and(|known| known.is_known(serving, self.row(&serving.instance)))
    }

    /// Keeps a verified statement about where an instance can be reached, if it is newer than the known one.
    /// If the list is full, forgets statements about instances that the table does not name. Returns whether
    /// the statement was new.
    pub fn put_serving(&mut self, serving: Serving, signed: Signed<Serving>) -> bool {
        if self.knows_serving(&serving) {
            return false;
        }
        let is_new = !self.serving.contains_key(&serving.instance);
        if self.serving.len() >= SERVING_MAX && is_new {
            let table = self.newest.as_ref().map(|newest| &newest.announcement.table);
            self.serving.retain(|instance, _| table.is_some_and(|t| t.row(instance).is_some()));
            if self.serving.len() >= SERVING_MAX {
                return false;
            }
        }
        let row = find_row(self.newest.as_ref(), &self.sole_rows, &serving.instance);
        self.moves += 1;
        let statements = self.serving.entry(serving.instance.clone()).or_default();
        if is_of_active(&serving, row) && row.is_some_and(|row| !row.retiring) {
            self.reach.insert(serving.instance.clone(), serving.later.exposure());
            self.needs.insert(serving.instance.clone(), serving.later.need);
        }
        statements.put(Statement { content: serving, signed }, row);
        true
    }

    /// Forgets the statements of one board.
    pub fn forget_serving(&mut self, node: &NodeId) {
        self.serving.retain(|_, statements| {
            statements.of_active.take_if(|statement| statement.content.node == *node);
            statements.other.take_if(|statement| statement.content.node == *node);
            statements.iter().next().is_some()
        });
    }

    fn row(&self, instance: &Instance) -> Option<&Row> {
        find_row(self.newest.as_ref(), &self.sole_rows, instance)
    }

    /// The rows by which clients find their services.
    pub(crate) fn rows(&self) -> &[Row] {
        self.newest().map_or(&self.sole_rows, |newest| &newest.table.rows)
    }

    /// Lets clients reach an instance that runs here before any table has arrived (rule `sole-board-runs-on`).
    pub(crate) fn put_sole_row(&mut self, row: &Row) {
        if self.newest.is_none() && self.row(&row.instance()).is_none() {
            self.sole_rows.push(row.clone());
            self.moves += 1;
            self.judge_statements();
        }
    }

    /// Differs if two boards know different tables or different statements.
    pub fn hash(&self) -> u64 {
        let version = self.version();
        let stamps = self.serving.values().flat_map(Statements::iter).map(
            |Statement { content, .. }| {
                content.epoch.0 ^ content.life.0.rotate_left(20) ^ content.stamp
            },
        );
        let stamps = stamps.fold(0, |hash: u64, stamp| hash.rotate_left(7) ^ stamp);
        let words = [u64::from(version.generation.0), version.term.0, version.number, stamps];
        words
            .iter()
            .fold(0, |hash, word| (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::List;
    use crate::base::id::{Epoch, Incarnation};
    use crate::parts::call_context::samples::board;
    use crate::state::table::samples::row;

    /// Reports to the directory that `node` serves `kv` under that epoch. Returns whether the report was new.
    fn put_report(directory: &mut Directory, node: u8, epoch: u64) -> bool {
        let board = board(node, |_| ());
        let serving = Serving {
            instance: row("kv", board.id(), None).instance(),
            epoch: Epoch(epoch),
            life: Incarnation(1),
            stamp: 1,
            node: board.id(),
            runs: true,
            spec: [5; 32],
            why: Default::default(),
            endpoints: List::new(),
            later: crate::service::order::ServingLater {
                fsync: None,
                retired: None,
                offer: Offer::default(),
                need: Default::default(),
                without_data: false,
                drill: None,
                update: None,
                containers: Default::default(),
                reach: Reach {
                    published: List::capped([Publish {
                        name: "http".try_into().unwrap(),
                        port: 8080,
                    }]),
                    ..Reach::default()
                },
            },
        };
        let signed = Signed::seal(&serving, board.keypair()).unwrap();
        directory.put_serving(serving, signed)
    }

    /// A table in which `node` runs `kv` under that epoch.
    fn put_table(directory: &mut Directory, node: u8, epoch: u64) {
        let active = board(node, |_| ()).id();
        let row = Row { epoch: Epoch(epoch), ..row("kv", active, None) };
        let mut table = Table { rows: vec![row], ..Table::default() };
        table.version.number = epoch;
        assert!(directory.put(Announcement { master: active, table }));
    }

    fn serves(directory: &Directory) -> Option<u64> {
        let instance = row("kv", board(1, |_| ()).id(), None).instance();
        directory.serving(&instance).map(|serving| serving.epoch.0)
    }

    #[test]
    fn a_port_is_open_from_the_first_report_until_the_service_is_stopped() {
        let open = |directory: &Directory| directory.published().count();
        let mut directory = Directory::default();
        put_table(&mut directory, 1, 3);
        put_report(&mut directory, 9, 3);
        assert_eq!(open(&directory), 0, "another board cannot open it");
        put_report(&mut directory, 1, 3);
        assert_eq!(open(&directory), 1);
        put_table(&mut directory, 2, 4);
        assert_eq!(open(&directory), 1, "clients wait for the takeover");
        put_report(&mut directory, 2, 4);
        let active = board(2, |_| ()).id();
        let stopped = Row { epoch: Epoch(4), retiring: true, ..row("kv", active, None) };
        let mut table = Table { rows: vec![stopped], ..Table::default() };
        table.version.number = 5;
        assert!(directory.put(Announcement { master: active, table }));
        assert_eq!(open(&directory), 0);
    }

    #[test]
    fn only_the_active_of_the_row_says_where_a_service_is() {
        let mut directory = Directory::default();
        put_table(&mut directory, 1, 3);
        put_report(&mut directory, 9, u64::MAX);
        put_report(&mut directory, 9, 3);
        assert_eq!(serves(&directory), None);
        assert!(put_report(&mut directory, 1, 3), "the false statements do not hide the true one");
        assert_eq!(serves(&directory), Some(3));
        put_report(&mut directory, 9, u64::MAX);
        assert_eq!(serves(&directory), Some(3));
        put_table(&mut directory, 2, 4);
        assert_eq!(serves(&directory), None, "the former active no longer counts");
        assert!(put_report(&mut directory, 2, 4));
        assert_eq!(serves(&directory), Some(4));
    }

    #[test]
    fn a_statement_that_is_faster_than_the_table_counts_as_soon_as_the_table_is_there() {
        let mut directory = Directory::default();
        put_table(&mut directory, 1, 3);
        assert!(put_report(&mut directory, 1, 3) && put_report(&mut directory, 2, 4));
        assert!(!put_report(&mut directory, 2, 4), "it is known");
        assert_eq!(serves(&directory), Some(3));
        put_table(&mut directory, 2, 4);
        assert_eq!(serves(&directory), Some(4));
        let mut other = Directory::default();
        put_table(&mut other, 2, 4);
        put_report(&mut other, 2, 4);
        assert_eq!(directory.hash(), other.hash(), "nothing else is left of the former epoch");
    }
}
