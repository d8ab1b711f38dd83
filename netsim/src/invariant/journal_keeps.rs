//! Every record that a disk has acknowledged is there after every restart.
//!
//! After a crash a journal may also hold records that were not acknowledged. Its content must equal the
//! result of the first N records for some N, and these N records must include all acknowledged ones. The
//! result is computed here, without the journal's own code.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hedgerow_core::base::id::{Digest16, Epoch, NodeId, OpId};
use hedgerow_core::interface::journal::{Durable, KnownAssignment, Record};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::{Table, Version};
use hedgerow_core::state::voters::KnownVoters;
use hedgerow_core::trust::ticket::Revoked;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, What, kind};

/// The state that a sequence of records leads to, in short form.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Sum {
    belongs: Option<Digest16>,
    admission: Option<Digest16>,
    incarnation: u64,
    members: BTreeMap<NodeId, Digest16>,
    revocations: BTreeSet<Revoked>,
    left: bool,
    identity: Option<NodeId>,
    /// The term, the vote, and the longest lease in milliseconds.
    voter: (u64, Option<NodeId>, u32),
    table: Option<Table>,
    specs: BTreeSet<[u8; 32]>,
    assigned: BTreeMap<Instance, KnownAssignment>,
    recoveries: BTreeMap<Instance, Epoch>,
    pinned: Held,
    /// The newest table that the board acted on, and the longest lease that it granted.
    saw: Version,
    grants_ms: u32,
    voters: KnownVoters,
}

#[derive(Clone, Default)]
struct Book {
    /// True if an old journal was put back. Its content then counts as acknowledged.
    set_back: bool,
    acknowledged: Sum,
    open: VecDeque<(OpId, Record)>,
}

pub(super) struct JournalKeeps {
    books: Vec<Book>,
}

impl JournalKeeps {
    pub(super) fn new(boards: usize) -> Self {
        Self { books: vec![Book::default(); boards] }
    }
}

impl Sum {
    fn of(durable: &Durable) -> Self {
        let members = durable.members.iter();
        Self {
            belongs: durable.belonging.as_ref().map(|b| b.credential.ticket.digest()),
            admission: durable.admission.as_ref().map(|admission| admission.digest()),
            incarnation: durable.incarnation.0,
            members: members.map(|(node, joined)| (*node, joined.record.digest())).collect(),
            revocations: durable.revocations.keys().copied().collect(),
            left: durable.left,
            identity: durable.identity,
            voter: (durable.voter.term.0, durable.voter.vote, durable.voter.lease_ms),
            table: durable.table.clone(),
            specs: durable.specs.keys().copied().collect(),
            assigned: durable.assigned.clone(),
            recoveries: durable.recoveries.clone(),
            pinned: durable.pinned.clone(),
            saw: durable.last_table_acted_on,
            grants_ms: durable.grants_ms,
            voters: durable.voters.clone(),
        }
    }

    /// Whether both are equal. Orders that no row names may have been dropped since.
    fn is(&self, found: &Self) -> bool {
        let named = |sum: &Self| -> BTreeSet<[u8; 32]> {
            let rows = sum.table.iter().flat_map(|table| &table.rows);
            let rows = rows.chain(sum.assigned.values().map(|tenure| &tenure.row));
            rows.map(|row| row.spec).filter(|spec| sum.specs.contains(spec)).collect()
        };
        let without = |sum: &Self| Self { specs: BTreeSet::new(), ..sum.clone() };
        named(self) == named(found) && without(self) == without(found)
    }

    fn with(&mut self, instance: &Instance, change: impl FnOnce(&mut KnownAssignment)) {
        if let Some(tenure) = self.assigned.get_mut(instance) {
            change(tenure);
        }
    }

    fn add(&mut self, record: &Record) {
        match record {
            Record::Belongs { credential, .. } => {
                let ticket = Some(credential.ticket.digest());
                // An admission belongs to one ticket.
                self.admission = self.admission.filter(|_| self.belongs == ticket);
                self.belongs = ticket;
                self.left = false;
            }
            Record::Admission(admission) => self.admission = Some(admission.digest()),
            Record::Incarnations { upto } => self.incarnation = self.incarnation.max(upto.0),
            Record::Member(joined) => {
                if let Ok(record) = joined.record.peek() {
                    self.members.insert(record.node, joined.record.digest());
                }
            }
            Record::Forget(node) => {
                self.members.remove(node);
            }
            Record::Revocation(signed) => {
                self.revocations.extend(signed.peek().ok().map(|revocation| revocation.target));
            }
            Record::Left => self.left = true,
            Record::Term { term, vote, lease_ms } => self.voter = (term.0, *vote, *lease_ms),
            Record::Table(table) => {
                let alone = |table: &&Table| {
                    table.incoming.is_none()
                        && self.identity.is_some_and(|me| *table.voters == [me])
                };
                if let Some(chosen) = self.table.as_ref().filter(alone) {
                    self.saw = self.saw.max(chosen.version);
                }
                self.table = Some((**table).clone());
            }
            Record::Identity(node) => self.identity = Some(*node),
            Record::Spec(order) => {
                self.specs.insert(order.hash());
            }
            Record::Assigned(row) => {
                let fresh = KnownAssignment::new((**row).clone());
                self.assigned.entry(row.instance()).or_insert(fresh).row = (**row).clone();
            }
            Record::Unassigned(instance) => drop(self.assigned.remove(instance)),
            Record::Began(instance, epoch) => {
                self.with(instance, |tenure| tenure.began = Some(*epoch));
            }
            Record::Released { instance, epoch, to, last } => {
                self.with(instance, |tenure| tenure.released = Some((*epoch, *to, *last)));
            }
            Record::Switching { instance, revision } => {
                self.with(instance, |tenure| tenure.switching = Some(*revision));
            }
            Record::Vouched { instance, revision } => {
                self.with(instance, |tenure| tenure.vouched = Some(*revision));
            }
            Record::Recovers(of, Some(epoch)) => _ = self.recoveries.insert(of.clone(), *epoch),
            Record::Recovers(of, None) => _ = self.recoveries.remove(of),
            Record::Pinned { instance, states } => {
                self.pinned.insert(instance.clone(), states.iter().copied().collect());
                self.pinned.retain(|_, states| !states.is_empty());
            }
            Record::LastTableActedOn(version) => self.saw = self.saw.max(*version),
            Record::Grants { lease_ms } => self.grants_ms = self.grants_ms.max(*lease_ms),
            Record::Voters(known) => self.voters = (**known).clone(),
            // No simulated service has secrets, or is updated by a move.
            Record::Key(..) | Record::TrialFailed(..) | Record::Forgotten(_) => {}
        }
    }
}

impl Book {
    /// Whether `found` is the result of the acknowledged records and some of the records after them.
    fn explains(&self, found: &Sum) -> bool {
        let mut sum = self.acknowledged.clone();
        if sum.is(found) {
            return true;
        }
        self.open.iter().any(|(_, record)| {
            sum.add(record);
            sum.is(found)
        })
    }
}

impl Invariant for JournalKeeps {
    fn name(&self) -> &'static str {
        "nothing-acknowledged-is-lost"
    }

    fn means(&self) -> &'static str {
        "Every record that a disk has acknowledged is there after every restart."
    }

    fn wants(&self) -> u16 {
        kind::LIFE | kind::EFFECT | kind::DURABLE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let name = self.name();
        let book = &mut self.books[usize::from(seen.board)];
        match seen.what {
            What::Durable(op) => {
                if let Some((first, record)) = book.open.pop_front() {
                    book.acknowledged.add(&record);
                    if first != op {
                        let text =
                            format!("the disk acknowledged {op:?} before the earlier {first:?}");
                        let board = Some(seen.board);
                        findings.push(Finding { at: seen.at, rule: name, board, text });
                    }
                }
            }
            What::DiskLost => *book = Book::default(),
            What::SetBack => book.set_back = true,
            What::Boot(boot) => {
                let found = Sum::of(boot.durable);
                // The driver writes the identity before the first process starts.
                book.acknowledged.identity = Some(boot.node);
                if !book.set_back && !book.explains(&found) {
                    let text = format!(
                        "the disk had acknowledged {:?}, but the journal has {found:?}",
                        book.acknowledged
                    );
                    let board = Some(seen.board);
                    findings.push(Finding { at: seen.at, rule: name, board, text });
                }
                *book = Book { acknowledged: found, ..Book::default() };
            }
            what => {
                if let Some((op, record)) = what.record() {
                    book.open.push_back((op, record.clone()));
                }
            }
        }
    }
}
