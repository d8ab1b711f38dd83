//! Which boards this node knows as the voters of the mesh, and the signatures that prove them to other boards (rule
//! `signed-tables`). Data without behaviour.
//!
//! A voter signs each placement table that is durable on its disk. A board trusts a table if a majority of the voters
//! that it knows has signed the table. This forms a chain of trust: the present voters sign the table that names the
//! next voters. A board that was away gets the last of these signed changes.

use serde::{Deserialize, Serialize};

use super::directory::Announcement;
use super::members::Members;
use super::table::{Generation, Table, VOTERS_MAX, Version, Voters};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::id::{Digest16, Domain, Keypair, NodeId, Signature};
use crate::service::order::{Action, Order, SignedOrder};
use crate::trust::ticket::Revoked;

/// The first wire version whose voters sign tables.
pub const WIRE_SIGNS: u16 = crate::wire::WIRE_SIGNS;
/// Changes of the voters that are kept, for boards that were away.
pub const CHANGES_MAX: usize = 32;
/// Earlier generations whose voters are remembered while no forced recovery has led to a table.
const EARLIER_MAX: usize = 4;

/// The voters that signed a table, with their signatures. While the voters change, there are two sides.
pub type Signatures = List<(NodeId, Signature), { 2 * VOTERS_MAX }>;

/// What a voter signs when a table is durable on its disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Confirmation {
    /// The version of the table.
    pub version: Version,
    /// The master that proposed it.
    pub master: NodeId,
    /// Its voters.
    pub voters: Voters,
    /// The boards that replace them.
    pub incoming: Option<Voters>,
    /// Whether one of these boards cannot sign, because it runs an older version. Then boards trust unsigned tables
    /// too, until all voters can sign.
    pub open: bool,
    /// BLAKE3 of the table.
    pub table: [u8; 32],
}

/// A committed table with its signatures.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedTable {
    /// The table, and the master that announced it.
    pub announcement: Announcement,
    /// See [`Confirmation::open`].
    pub open: bool,
    /// The signatures. None if an older version announced the table.
    pub by: Signatures,
}

/// A table that named the next voters, without its rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VoterChange {
    /// What the voters signed.
    pub what: Confirmation,
    /// Their signatures.
    pub by: Signatures,
}

/// The voters that this node knows.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownVoters {
    /// The voters of the newest generation.
    newest: GenerationVoters,
    /// The voters of earlier generations. After a forced recovery they count until the new generation has a table:
    /// the board that decides alone may die first.
    earlier: List<GenerationVoters, EARLIER_MAX>,
    /// The last changes of the voters, oldest first.
    changes: List<VoterChange, CHANGES_MAX>,
    /// The order that began the newest generation, if the mesh was ever recovered by force.
    recovery: Option<Box<SignedOrder>>,
    /// The ticket for which this board last forgot the voters.
    reset_by: Option<Digest16>,
}

/// The boards that decide in one generation.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct GenerationVoters {
    /// The newest table that confirmed them, as far as this node knows.
    since: Version,
    /// The voters. Empty if this node trusts every table: the node is new in the mesh, or a voter cannot sign.
    voters: Voters,
}

impl Confirmation {
    /// What a voter says about this table of `master`. `members` tells which boards cannot sign.
    pub fn of(table: &Table, master: NodeId, members: &Members) -> Self {
        let open = table.electorate().iter().any(|node| !can_sign(members, node));
        Self::about(table, master, open)
    }

    fn about(table: &Table, master: NodeId, open: bool) -> Self {
        let mut bytes = codec::encode(table).expect("a table fits a frame");
        // Trailing zeros are unset fields of a later version. An older version does not write them.
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
        Self {
            version: table.version,
            master,
            voters: table.voters.clone(),
            incoming: table.incoming.clone(),
            open,
            table: *blake3::hash(&bytes).as_bytes(),
        }
    }

    /// The signature of a voter.
    pub fn sign(&self, key: &Keypair) -> Signature {
        key.sign(Domain::Table, &self.bytes())
    }

    /// Whether `node` made this signature.
    pub fn is_signed(&self, node: &NodeId, signature: &Signature) -> bool {
        node.verify(Domain::Table, &self.bytes(), signature)
    }

    fn bytes(&self) -> Vec<u8> {
        codec::encode(self).expect("a few ids fit a frame")
    }

    /// Whether a majority of these boards signed it.
    fn is_signed_by(&self, voters: &Voters, by: &Signatures) -> bool {
        let signed = |voter: &&NodeId| {
            by.iter().any(|(node, signature)| node == *voter && self.is_signed(node, signature))
        };
        voters.iter().filter(signed).count() * 2 > voters.len()
    }

    /// The boards that are the voters from now on. Empty if one of them cannot sign.
    fn next(&self) -> Voters {
        match self.open {
            true => Voters::default(),
            false => self.incoming.clone().unwrap_or_else(|| self.voters.clone()),
        }
    }
}

/// Whether that board signs the tables that it confirms. Boards may know different things about one that was
/// revoked, so it counts as able.
pub fn can_sign(members: &Members, node: &NodeId) -> bool {
    members.is_revoked(&Revoked::Node(*node))
        || members.get(node).is_none_or(|member| member.record.board.wire.1 >= WIRE_SIGNS)
}

impl SignedTable {
    /// What its voters signed.
    pub fn what(&self) -> Confirmation {
        let Announcement { master, table } = &self.announcement;
        Confirmation::about(table, *master, self.open)
    }
}

impl From<Announcement> for SignedTable {
    fn from(announcement: Announcement) -> Self {
        Self { announcement, open: true, by: Signatures::default() }
    }
}

impl GenerationVoters {
    /// Whether this node trusts every table.
    fn is_open(&self) -> bool {
        self.voters.is_empty()
    }

    fn are(&self, others: &Voters) -> bool {
        self.voters.len() == others.len() && others.iter().all(|node| self.voters.contains(node))
    }

    /// Adopts the voters of a trusted table. Returns whether the voters have changed.
    fn follow(&mut self, what: &Confirmation, by: &Signatures, own: &Voters) -> bool {
        if what.version <= self.since {
            return false;
        }
        let next = what.next();
        if self.are(&next) {
            // Raising `since` prevents the replay of an older change. While this node trusts every table, `since`
            // stays: a forged table could raise it so far that no genuine table is accepted.
            if !self.is_open() {
                self.since = what.version;
            }
            return false;
        }
        // Boards begin to require signatures when a table has enough of them. A voter requires those of the voters in
        // its own table. Otherwise a malicious member could make itself the only voter that this node trusts.
        let signed = what.open || what.is_signed_by(&what.voters, by);
        let is_forged = self.is_open() && !own.is_empty() && !what.is_signed_by(own, by);
        if !signed || is_forged {
            return false;
        }
        *self = Self { since: what.version, voters: next };
        true
    }
}

impl KnownVoters {
    /// The newest generation that this node knows.
    pub fn generation(&self) -> Generation {
        self.newest.since.generation
    }

    /// Whether this node trusts every table.
    pub fn is_open(&self) -> bool {
        self.newest.is_open()
    }

    /// The signed changes with which a board that knows only earlier voters can verify the present voters.
    pub fn changes(&self) -> impl Iterator<Item = &VoterChange> {
        self.changes.iter()
    }

    /// The order that began the newest generation.
    pub fn recovery(&self) -> Option<&SignedOrder> {
        self.recovery.as_deref()
    }

    fn all(&self) -> impl Iterator<Item = &GenerationVoters> {
        core::iter::once(&self.newest).chain(self.earlier.iter())
    }

    fn of(&self, generation: Generation) -> Option<&GenerationVoters> {
        self.all().find(|known| known.since.generation == generation)
    }

    /// Whether a majority of the known voters signed this.
    pub fn believes(&self, what: &Confirmation, by: &Signatures) -> bool {
        let is_endorsed =
            |known: &GenerationVoters| known.is_open() || what.is_signed_by(&known.voters, by);
        self.is_open() || self.of(what.version.generation).is_some_and(is_endorsed)
    }

    /// Whether a table has these voters, or makes them voters.
    pub fn are_those_of(&self, table: &Table) -> bool {
        let same = |known: &GenerationVoters| {
            known.is_open()
                || known.are(&table.voters)
                || table.incoming.as_ref().is_some_and(|incoming| known.are(incoming))
        };
        self.is_open() || self.of(table.version.generation).is_some_and(same)
    }

    /// The voter, if there is only one.
    pub(crate) fn only_voter(&self) -> Option<NodeId> {
        self.newest.voters.first().copied().filter(|_| self.newest.voters.len() == 1)
    }

    /// The voters of the newest table that this node knows.
    pub(crate) fn newest(&self) -> &[NodeId] {
        &self.newest.voters
    }

    /// Whether that board may be a voter, as far as this node knows.
    pub fn may_vote(&self, node: &NodeId) -> bool {
        self.all().any(|known| known.is_open() || known.voters.contains(node))
    }

    /// Adopts the voters of a trusted table. `own`: the voters of this node's own table, if the node is a voter.
    /// Returns whether there is something to store.
    pub fn follow(&mut self, what: &Confirmation, by: &Signatures, own: &Voters) -> bool {
        let generation = what.version.generation;
        let first = generation >= self.generation() && !self.earlier.is_empty();
        if first {
            self.earlier = List::default();
        }
        let changed = if generation >= self.generation() {
            self.newest.follow(what, by, own)
        } else {
            let mut earlier = core::mem::take(&mut self.earlier).into_vec();
            let known = earlier.iter_mut().find(|it| it.since.generation == generation);
            let changed = known.is_some_and(|known| known.follow(what, by, own));
            self.earlier = List::capped(earlier);
            changed
        };
        if changed && what.incoming.is_some() {
            let kept = self.changes.len().saturating_sub(CHANGES_MAX - 1);
            let change = VoterChange { what: what.clone(), by: by.clone() };
            let changes = core::mem::take(&mut self.changes).into_iter().skip(kept);
            self.changes = List::capped(changes.chain([change]));
        }
        first || changed
    }

    /// Takes a change of the voters, if it is newer and the known voters have signed it. Returns whether it did.
    pub fn learn(&mut self, change: &VoterChange, own: &Voters) -> bool {
        let VoterChange { what, by } = change;
        let known = self.of(what.version.generation);
        known.is_some_and(|known| what.version > known.since)
            && self.believes(what, by)
            && self.follow(what, by, own)
    }

    /// Forgets the voters, because an operator gave this board a new ticket, and so declared the boards of that ticket
    /// trustworthy. So a board that was away for too long can follow again. Each ticket does that once.
    pub fn reset(&mut self, ticket: Digest16) {
        if self.reset_by != Some(ticket) {
            *self = Self { reset_by: Some(ticket), ..Self::default() };
        }
    }

    /// Whether this board ever forgot the voters for a new ticket.
    pub fn was_reset(&self) -> bool {
        self.reset_by.is_some()
    }

    /// Takes the board that decides alone after a forced recovery. `order` counts: the caller has checked it.
    /// Returns whether this recovery is newer than what this node knows.
    pub fn recover(&mut self, signed: &SignedOrder, order: &Order) -> bool {
        let Action::RecoverMesh { begins, alone: Some(alone), .. } = &order.action else {
            return false;
        };
        let generation = Generation::begun(*begins, &signed.hash());
        if generation <= self.generation() {
            return false;
        }
        // A board that trusts every table keeps doing so.
        let voters = List::capped((!self.is_open()).then_some(*alone));
        let since = Version { generation, ..Version::default() };
        let before = core::mem::replace(&mut self.newest, GenerationVoters { since, voters });
        let earlier = core::mem::take(&mut self.earlier);
        self.earlier = List::capped([before].into_iter().chain(earlier));
        if order.is_of_survivor() {
            // A board that joins later cannot check this order. The changes would bind it to the old generation.
            self.changes = List::default();
        }
        self.recovery = Some(Box::new(signed.clone()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Term;
    use crate::parts::call_context::samples::board;
    use crate::service::order::samples::order;

    fn ids(numbers: &[u8]) -> Voters {
        List::capped(numbers.iter().map(|number| board(*number, |_| ()).id()))
    }

    /// A table with these voters, signed by the boards `by`.
    fn signed(
        number: u64,
        voters: &[u8],
        incoming: &[u8],
        by: &[u8],
    ) -> (Confirmation, Signatures) {
        let version = Version { term: Term(1), number, ..Version::default() };
        let incoming = (!incoming.is_empty()).then(|| ids(incoming));
        let table = Table { version, voters: ids(voters), incoming, ..Table::default() };
        let what = Confirmation::of(&table, ids(&[1])[0], &Members::default());
        let sign = |number: &u8| {
            let board = board(*number, |_| ());
            (board.id(), what.sign(board.keypair()))
        };
        let by = List::capped(by.iter().map(sign));
        (what, by)
    }

    /// A board that knows the voters 1, 2 and 3.
    fn known_voters() -> KnownVoters {
        let mut known = KnownVoters::default();
        let (what, by) = signed(5, &[1, 2, 3], &[], &[1, 3]);
        assert!(known.believes(&what, &by) && known.follow(&what, &by, &Voters::default()));
        known
    }

    fn receive(known: &mut KnownVoters, (what, by): (Confirmation, Signatures)) -> bool {
        known.believes(&what, &by) && known.follow(&what, &by, &Voters::default())
    }

    #[test]
    fn only_a_majority_of_the_known_voters_is_believed() {
        let known = known_voters();
        let believed = |by: &[u8]| {
            let (what, by) = signed(6, &[7, 8, 9], &[], by);
            known.believes(&what, &by)
        };
        assert!(believed(&[1, 2]) && believed(&[7, 2, 3]));
        assert!(!believed(&[7, 8, 9]) && !believed(&[1, 1, 1]) && !believed(&[]));
        let (what, _) = signed(6, &[1, 2, 3], &[], &[]);
        let (_, other) = signed(7, &[1, 2, 3], &[], &[1, 2]);
        assert!(!known.believes(&what, &other), "these signatures are for another table");
    }

    #[test]
    fn a_board_follows_when_the_voters_change_and_convinces_one_that_was_away() {
        let mut known = known_voters();
        let mut away = known.clone();
        assert!(receive(&mut known, signed(6, &[1, 2, 3], &[2, 3, 4], &[2, 3, 4])));
        assert!(receive(&mut known, signed(8, &[2, 3, 4], &[4, 5, 6], &[2, 3, 4, 5])));
        assert_eq!(known.newest.voters, ids(&[4, 5, 6]));
        let now = signed(10, &[4, 5, 6], &[], &[4, 5]);
        assert!(!away.believes(&now.0, &now.1));
        for change in known.changes() {
            assert!(receive(&mut away, (change.what.clone(), change.by.clone())));
        }
        assert!(away.believes(&now.0, &now.1));
        assert!(
            !receive(&mut away, signed(6, &[1, 2, 3], &[2, 3, 4], &[2, 3, 4])),
            "it is repeated"
        );
    }

    #[test]
    fn a_new_ticket_lets_a_board_believe_the_next_voters_once() {
        let mut known = known_voters();
        known.reset(Digest16([1; 16]));
        assert!(receive(&mut known, signed(90, &[7, 8, 9], &[], &[7, 8])));
        known.reset(Digest16([1; 16]));
        assert_eq!(known.newest.voters, ids(&[7, 8, 9]));
    }

    #[test]
    fn changes_are_kept_up_to_a_limit() {
        let mut known = known_voters();
        for number in 0..CHANGES_MAX as u64 + 5 {
            let (from, to) =
                if number % 2 == 0 { ([1, 2, 3], [2, 3, 4]) } else { ([2, 3, 4], [1, 2, 3]) };
            assert!(receive(&mut known, signed(6 + number, &from, &to, &[2, 3])));
        }
        assert_eq!(known.changes().count(), CHANGES_MAX);
        assert_eq!(known.changes().last().map(|last| last.what.version), Some(known.newest.since));
    }

    #[test]
    fn a_recovery_counts_once_and_names_who_decides() {
        let alone = board(7, |_| ()).id();
        let recovery = |begins| {
            let action = Action::RecoverMesh { dead: List::new(), begins, alone: Some(alone) };
            let signed = order(begins.into(), action);
            let decoded = signed.order.peek().unwrap();
            (signed, decoded)
        };
        let mut known = known_voters();
        let (first, second) = (recovery(1), recovery(2));
        assert!(known.recover(&first.0, &first.1));
        assert_eq!((&known.newest.voters, known.generation().number()), (&ids(&[7]), 1));
        assert!(known.recover(&second.0, &second.1));
        assert!(!known.recover(&first.0, &first.1), "the first order is repeated");
    }

    /// The board that decides alone may die before it has decided anything.
    #[test]
    fn the_voters_before_a_recovery_count_until_the_next_generation_has_a_table() {
        let alone = Some(board(7, |_| ()).id());
        let order = order(1, Action::RecoverMesh { dead: List::new(), begins: 1, alone });
        let mut known = known_voters();
        assert!(known.recover(&order, &order.order.peek().unwrap()));
        assert!(receive(&mut known, signed(6, &[1, 2, 3], &[2, 3, 4], &[2, 3, 4])));
        let (what, by) = signed(7, &[2, 3, 4], &[], &[3, 4]);
        assert!(known.believes(&what, &by));
        let version = Version { generation: known.generation(), ..what.version };
        let table = Table { version, voters: ids(&[7]), ..Table::default() };
        let next = Confirmation::of(&table, ids(&[7])[0], &Members::default());
        let sign = |number| next.sign(board(number, |_| ()).keypair());
        assert!(!known.believes(&next, &List::capped([(ids(&[2])[0], sign(2))])));
        assert!(receive(&mut known, (next.clone(), List::capped([(ids(&[7])[0], sign(7))]))));
        assert!(!known.believes(&what, &by));
    }

    #[test]
    fn a_member_cannot_lead_a_voter_away_while_nobody_signs() {
        let forged = signed(99, &[9], &[], &[9]);
        let mut known = KnownVoters::default();
        assert!(known.believes(&forged.0, &forged.1));
        assert!(!known.follow(&forged.0, &forged.1, &ids(&[1, 2, 3])));
        let (what, by) = signed(6, &[1, 2, 4], &[], &[1, 2]);
        assert!(known.follow(&what, &by, &ids(&[1, 2, 3])), "a voter was replaced meanwhile");
    }

    #[test]
    fn a_change_that_was_undone_cannot_be_repeated() {
        let mut known = known_voters();
        let change = signed(6, &[1, 2, 3], &[1, 2, 9], &[1, 2]);
        receive(&mut known, signed(30, &[1, 2, 3], &[], &[1, 2]));
        assert!(!known.learn(&VoterChange { what: change.0, by: change.1 }, &Voters::default()));
    }
}
