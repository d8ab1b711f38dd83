//! The data that a part works with during one call.

use core::time::Duration;

use rand_chacha::ChaCha8Rng;

use super::ops::{Ops, Purpose};
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::health::HealthFault;
use crate::interface::io::{Effect, Event};
use crate::interface::journal::Record;
use crate::policy::followers::Followers;
use crate::policy::placement::meets_conditions;
use crate::policy::protection::Protection;
use crate::service::order::Instance;
use crate::state::directory::Directory;
use crate::state::holdings::{Holdings, INCARNATION_SHIFT};
use crate::state::links::Links;
use crate::state::members::Members;
use crate::state::specs::Specs;
use crate::state::table::{CheckpointId, Row, Table, Voters};
use crate::state::voters::SignedTable;
use crate::trust::effective_time::EffectiveTime;
use crate::trust::health::Warning;
use crate::trust::myself::OwnIdentity;
use crate::trust::record::Board;
use crate::wire::gossip::{Entries, Fact, Facts, Liveness, News};
use crate::wire::{Message, WIRE_GROWS, WIRE_LOG, WIRE_PLACES};

/// For this many leases, an active that was declared down gets no new promise. That covers two leases of earlier
/// promises, an election and the takeover.
const DEAF_LEASES: u32 = 4;

/// The data of one call. Every part reads all of it. Only `membership` writes `members` and `directory`, and
/// only `copies` writes `holdings`. The known voters of the directory change through this context. Other parts
/// change `links` only through `want_until`.
pub(crate) struct CallContext<'a> {
    pub(crate) now: Time,
    pub(crate) time: EffectiveTime,
    pub(crate) me: &'a OwnIdentity,
    pub(crate) members: &'a mut Members,
    pub(crate) links: &'a mut Links,
    pub(crate) directory: &'a mut Directory,
    pub(crate) specs: &'a mut Specs,
    pub(crate) holdings: &'a mut Holdings,
    pub(crate) ops: &'a mut Ops,
    pub(crate) rng: &'a mut ChaCha8Rng,
    pub(crate) out: &'a mut Effects,
}

impl CallContext<'_> {
    /// Sends a message, if the `hello` of the peer was accepted. Returns whether it was sent.
    pub(crate) fn send(&mut self, to: NodeId, message: impl Into<Message>) -> bool {
        let usable = self.links.is_usable(&to);
        if usable {
            self.out.push(Effect::Send { to, message: message.into() });
        }
        usable
    }

    /// The newest table that was announced.
    pub(crate) fn table(&self) -> Option<&Table> {
        self.directory.newest().map(|newest| &newest.table)
    }

    /// Whether the service of this row has a state. A service whose order is missing here may have one.
    pub(crate) fn has_state(&self, row: &Row) -> bool {
        self.specs.get(&row.spec).is_none_or(|spec| spec.state.is_some())
    }

    /// A state number above those that earlier processes of this board have counted from.
    pub(crate) fn first_of_process(&self) -> u64 {
        self.me.record().incarnation.0 << INCARNATION_SHIFT
    }

    /// Whether a member speaks this wire version.
    pub(crate) fn speaks(&self, node: &NodeId, version: u16) -> bool {
        self.members.get(node).is_some_and(|member| member.record.board.wire.1 >= version)
    }

    /// Whether this board and a member both speak this wire version.
    pub(crate) fn both_speak(&self, node: &NodeId, version: u16) -> bool {
        self.me.record().board.wire.1 >= version && self.speaks(node, version)
    }

    /// Whether a board is known to run a release without the write log.
    pub(crate) fn lacks_log(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some() && !self.speaks(node, WIRE_LOG)
    }

    /// Whether an instance should have a standby. An instance with `spare = 0` needs a standby only to move: because
    /// its board is drained or leaving, or because the instance cannot start there. A standby that an operator has
    /// forgotten is removed first, whether or not another board can replace it.
    pub(crate) fn wants_standby(&self, row: &Row) -> bool {
        if self.is_forgotten(row.standby) {
            return false;
        }
        let leaves =
            self.directory.newest().is_some_and(|it| it.table.is_draining_or_leaving(&row.active));
        let is_asked_for =
            || self.directory.need(&row.instance()).is_some_and(|it| it.spare != Some(0));
        leaves
            || self.specs.get(&row.spec).is_none_or(|spec| spec.later.placement.wants_standby())
            || is_asked_for()
    }

    /// Whether the present standby stays if no board replaces it. A standby that the service file excludes is removed,
    /// since it would take over. But it stays while the file excludes the active too, because the instance needs a
    /// standby to move.
    pub(crate) fn keeps_standby(&self, row: &Row) -> bool {
        let is_excluded = |node: &NodeId| {
            let both = self.specs.get(&row.spec).zip(self.members.get(node));
            both.is_some_and(|(spec, member)| !meets_conditions(spec, member))
        };
        let must_go = row.standby.as_ref().is_some_and(is_excluded)
            && !is_excluded(&row.active)
            && self.members.below(WIRE_PLACES).next().is_none();
        self.wants_standby(row) && !must_go
    }

    /// The fault of a member, if it is one of a disk.
    pub(crate) fn disk_fault(&self, node: &NodeId) -> Option<HealthFault> {
        self.members.fault(node).filter(|fault| *fault != HealthFault::Memory)
    }

    /// Whether any disk of a member has a fault, also one that only some instances need.
    pub(crate) fn has_faulty_disk(&self, node: &NodeId) -> bool {
        let warning = self.members.get(node).and_then(|member| member.record.health().warning);
        self.disk_fault(node).is_some() || matches!(warning, Some((Warning::Fault(_), _)))
    }

    /// The fault of a disk that an instance needs on this board.
    pub(crate) fn own_disk_fault(&self, instance: &Instance) -> Option<HealthFault> {
        let faults = [self.disk_fault(&self.me.id()), self.holdings.disk_of(instance).fault];
        faults.into_iter().flatten().min()
    }

    /// Whether such a disk has a worse fault than a lack of space.
    pub(crate) fn has_failed_disk(&self, instance: &Instance) -> bool {
        self.own_disk_fault(instance).is_some_and(|fault| fault != HealthFault::Full)
    }

    /// Whether the active of this row probably hears nobody, so that a new promise would only delay the takeover (rule
    /// `round-trip-proof`). A board that hears refutes its death. The time is limited, since a sick board may be unable to.
    pub(crate) fn seems_deaf(&self, row: &Row, lease: Duration) -> bool {
        let down = self.members.get(&row.active).filter(|it| it.standing == Liveness::Down);
        row.ready && down.is_some_and(|it| self.now.since(it.since) < lease * DEAF_LEASES)
    }

    /// The follower of a row, by the newest table.
    pub(crate) fn follower(&self, row: &Row) -> Option<NodeId> {
        self.table()?.follower(row)
    }

    /// Whether a board has a role in a row, or is its follower.
    pub(crate) fn is_holder(&self, row: &Row, node: NodeId) -> bool {
        row.boards().chain(self.follower(row)).any(|board| board == node)
    }

    pub(crate) fn followers(&self) -> Followers<'_> {
        Followers { members: self.members, specs: self.specs, now: self.now }
    }

    /// Decides which instances are protected.
    pub(crate) fn protection(&self) -> Protection<'_> {
        Protection { members: self.members, specs: self.specs, directory: self.directory }
    }

    /// Whether the board in this field of a placement table row was removed with `forget`.
    pub(crate) fn is_forgotten(&self, place: Option<NodeId>) -> bool {
        place.is_some_and(|node| self.members.is_forgotten(&node))
    }

    /// Sends membership updates to a peer, in the format that the peer can read.
    pub(crate) fn send_facts(&mut self, to: NodeId, facts: Facts) -> bool {
        let reads_new_format = |board: &Board| board.wire.1 >= WIRE_GROWS;
        let peer = self.members.get(&to).is_some_and(|peer| reads_new_format(&peer.record.board));
        match peer && reads_new_format(&self.me.record().board) {
            true => self.send(to, News::from(facts)),
            false => {
                let facts = facts.facts.into_iter().filter_map(Fact::for_version_1);
                self.send(to, Facts { facts: List::capped(facts) })
            }
        }
    }

    /// Adopts the voters of a committed table. They are durable before any later table is, so that this board can prove
    /// them to other boards (rule `signed-tables`).
    pub(crate) fn follow(&mut self, signed_table: &SignedTable) {
        if self.directory.follow(signed_table) {
            self.remember_voters();
        }
    }

    /// The voters of this board's own table have changed.
    pub(crate) fn set_own_voters(&mut self, voters: &Voters) {
        if self.directory.set_own_voters(voters) {
            self.remember_voters();
        }
    }

    /// Writes the known voters to the journal.
    pub(crate) fn remember_voters(&mut self) {
        let known = Box::new(self.directory.voters().clone());
        self.persist(Record::Voters(known), Purpose::Memory);
    }

    /// Asks boards for the newest table, and for the signed tables that prove a change of voters. The regular
    /// comparison of hashes does not fetch these if both boards have just started and have received no table yet.
    pub(crate) fn request_voter_changes(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        for node in peers {
            if self.links.is_usable(&node) && self.directory.may_ask(node, self.now) {
                let entries = List::default();
                self.send(node, Entries { buckets: 0, entries, rest: true, reply: false });
            }
        }
    }

    /// Records that a state has just become complete in this board's store.
    pub(crate) fn holds(&mut self, instance: &Instance, id: CheckpointId) {
        self.holdings.put(instance, id);
        // Rounded up: the state may hold writes from any moment of this second.
        self.holdings.date(instance, id, self.time.shown(self.now) + 1);
    }

    /// Writes a record to the journal. The node handles `purpose` when the record is durable.
    pub(crate) fn persist(&mut self, record: Record, purpose: Purpose) {
        self.ops.persist(record, purpose, self.out);
    }

    /// A hash of the members and the table. Two boards with the same hash agree about both.
    pub(crate) fn view_hash(&self) -> u64 {
        self.members.view_hash() ^ self.directory.hash()
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.out.push(Effect::Event(event));
    }

    pub(crate) fn misbehaved(&mut self, node: NodeId, what: impl Into<String>) {
        self.event(Event::Misbehaved { node, what: what.into() });
    }

    /// The newest incarnation of a member that is known here.
    pub(crate) fn incarnation_of(&self, node: &NodeId) -> Option<crate::base::id::Incarnation> {
        self.members.get(node).map(|member| member.incarnation())
    }

    pub(crate) fn name_of(&self, node: &NodeId) -> String {
        self.members.get(node).map_or_else(|| node.short(), |m| m.record.name.to_string())
    }
}

/// For tests.
#[cfg(test)]
pub(crate) mod samples {
    use rand_chacha::rand_core::SeedableRng;

    use super::*;
    use crate::base::bounded::Text;
    use crate::base::id::{CellId, Incarnation, Keypair};
    use crate::base::promises::Preset;
    use crate::interface::config::{Config, Enrollment, MembershipTiming};
    use crate::service::order::samples::{ticket, ticket_with};
    use crate::state::directory::Announcement;
    use crate::state::members::Member;
    use crate::trust::health::{Health, Sickness};
    use crate::trust::record::{Admission, Board};
    use crate::trust::ticket::{Address, Role, Ticket};
    use crate::wire::{WIRE_VERSION, WIRE_VERSION_MIN};

    /// The data of a board that knows nobody yet, to test one part alone.
    pub(crate) struct TestBoard {
        pub(crate) me: OwnIdentity,
        pub(crate) members: Members,
        pub(crate) links: Links,
        pub(crate) directory: Directory,
        pub(crate) specs: Specs,
        pub(crate) holdings: Holdings,
        pub(crate) time: EffectiveTime,
        ops: Ops,
        rng: ChaCha8Rng,
        out: Effects,
    }

    impl TestBoard {
        pub(crate) fn new() -> Self {
            Self::of(|_| ())
        }

        /// Like `new`, with a changed configuration.
        pub(crate) fn of(configure: impl FnOnce(&mut Config)) -> Self {
            Self {
                me: board(0, configure),
                members: Members::default(),
                links: Links::default(),
                directory: Directory::default(),
                specs: Specs::default(),
                holdings: Holdings::default(),
                time: EffectiveTime::new(at(0)),
                ops: Ops::default(),
                rng: ChaCha8Rng::seed_from_u64(0),
                out: Effects::default(),
            }
        }

        /// A call at `ms` milliseconds.
        pub(crate) fn ctx(&mut self, ms: u64) -> CallContext<'_> {
            CallContext {
                now: at(ms),
                time: self.time,
                me: &self.me,
                members: &mut self.members,
                links: &mut self.links,
                directory: &mut self.directory,
                specs: &mut self.specs,
                holdings: &mut self.holdings,
                ops: &mut self.ops,
                rng: &mut self.rng,
                out: &mut self.out,
            }
        }

        /// The effects since the last call of this method.
        pub(crate) fn effects(&mut self) -> Vec<Effect> {
            self.out.drain().collect()
        }

        /// Announces a table with these rows and the version number `number`.
        pub(crate) fn set_table(&mut self, number: u64, rows: Vec<Row>) {
            let mut table = Table { rows, ..Table::default() };
            table.version.number = number;
            assert!(
                self.directory.put(Announcement { master: self.me.id(), table }),
                "it is newer"
            );
        }

        /// Adds this board to the members.
        pub(crate) fn add_self(&mut self) -> NodeId {
            self.member(0, |_| ())
        }

        /// Adds a member that is up and has a link to this board.
        pub(crate) fn peer(&mut self, number: u8) -> NodeId {
            let peer = self.add_member(number);
            self.links(peer);
            peer
        }

        /// Lets a member report a fault, or that it recovers from one.
        pub(crate) fn set_sick(&mut self, node: NodeId, fault: HealthFault, is_recovering: bool) {
            let mut member = self.members.get(&node).expect("a member").clone();
            let sickness =
                Sickness { fault, disk: Text::capped("card"), is_recovering, relapses: 0 };
            member.record.set_health(&Health { sickness: Some(sickness), warning: None });
            self.members.put(member).expect("it is listed");
        }

        /// Adds a link to a board.
        pub(crate) fn links(&mut self, peer: NodeId) {
            self.links.on_connected(peer, &Address::default(), at(0));
            self.links.on_admitted(peer, at(0));
        }

        /// Adds a member that is up, without a link.
        pub(crate) fn add_member(&mut self, number: u8) -> NodeId {
            self.member(number, |_| ())
        }

        /// The messages since the last call of this method, each with its receiver.
        pub(crate) fn sent(&mut self) -> Vec<(NodeId, Message)> {
            let effects = self.effects().into_iter();
            let sent = effects.filter_map(|effect| match effect {
                Effect::Send { to, message } => Some((to, message)),
                _ => None,
            });
            sent.collect()
        }

        /// Adds a member that is up, with another configuration.
        pub(crate) fn member(&mut self, number: u8, configure: impl FnOnce(&mut Config)) -> NodeId {
            let board = board(number, configure);
            let peer = board.id();
            let (record, signed) = (board.record().clone(), board.signed().clone());
            let (credential, admission) = (board.belonging.credential, None);
            let (standing, since) = (Liveness::Up, at(0));
            let member = Member { record, signed, credential, admission, standing, since };
            self.members.put(member).expect("there is room");
            peer
        }
    }

    /// The board with that number, including its signing key.
    pub(crate) fn board(number: u8, configure: impl FnOnce(&mut Config)) -> OwnIdentity {
        board_with(number, &ticket(Role::Member), configure)
    }

    /// Like `board`, but the board has joined with a ticket that names a first contact. `by` admitted the board at the
    /// time `at`.
    pub(crate) fn guest(number: u8, by: &OwnIdentity, at: u64) -> OwnIdentity {
        let ticket = ticket_with(Role::Member, 0, &[board(0, |_| ()).id()]);
        let mut guest = board_with(number, &ticket, |_| ());
        let (node, ticket, by_id) = (guest.id(), ticket.id(), by.id());
        guest.admission = Some(by.admit(&Admission { node, ticket, by: by_id, at }));
        guest
    }

    fn board_with(number: u8, ticket: &Ticket, configure: impl FnOnce(&mut Config)) -> OwnIdentity {
        let keypair = Keypair::from_seed(&[10 + number; 32]);
        let enrollment = Enrollment::by_ticket(ticket, &keypair.public());
        let mut config = Config {
            keypair,
            name: Text::capped(&format!("n{number}")),
            cell: CellId::default(),
            board: Board {
                durable: true,
                wire: (WIRE_VERSION_MIN, WIRE_VERSION),
                ..Board::default()
            },
            labels: List::new(),
            ticket: None,
            membership: MembershipTiming::default(),
            preset: Preset::LAN,
        };
        configure(&mut config);
        OwnIdentity::new(config, enrollment, None, Incarnation(0))
    }

    pub(crate) fn at(ms: u64) -> Time {
        Time(ms * 1_000_000)
    }
}
