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
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

/// The state that a sequence of records leads to, in short form.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Summary {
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
    /// The newest placement table that the board acted on, and the longest lease that it granted.
    acted_on: Version,
    grants_ms: u32,
    voters: KnownVoters,
}

#[derive(Clone, Default)]
struct Expected {
    /// True if an old journal was restored. Its content then counts as acknowledged.
    is_restored: bool,
    acknowledged: Summary,
    pending: VecDeque<(OpId, Record)>,
}

pub(super) struct JournalKeeps {
    expected: Vec<Expected>,
}

impl JournalKeeps {
    pub(super) fn new(boards: usize) -> Self {
        Self { expected: vec![Expected::default(); boards] }
    }
}

impl Summary {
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
            acted_on: durable.last_table_acted_on,
            grants_ms: durable.grants_ms,
            voters: durable.voters.clone(),
        }
    }

    /// Whether both are equal. Orders that no row names may have been dropped since.
    fn agrees_with(&self, found: &Self) -> bool {
        let named = |summary: &Self| -> BTreeSet<[u8; 32]> {
            let rows = summary.table.iter().flat_map(|table| &table.rows);
            let rows = rows.chain(summary.assigned.values().map(|entry| &entry.row));
            rows.map(|row| row.spec).filter(|spec| summary.specs.contains(spec)).collect()
        };
        let without = |summary: &Self| Self { specs: BTreeSet::new(), ..summary.clone() };
        named(self) == named(found) && without(self) == without(found)
    }

    fn update(&mut self, instance: &Instance, change: impl FnOnce(&mut KnownAssignment)) {
        if let Some(entry) = self.assigned.get_mut(instance) {
            change(entry);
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
                if let Some(chosen) = self.table.as_ref().filter(alone)
                    && chosen.version <= table.version
                {
                    self.acted_on = self.acted_on.max(chosen.version);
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
                self.update(instance, |entry| entry.began = Some(*epoch));
            }
            Record::Released { instance, epoch, to, last } => {
                self.update(instance, |entry| entry.released = Some((*epoch, *to, *last)));
            }
            Record::Switching { instance, revision } => {
                self.update(instance, |entry| entry.switching = Some(*revision));
            }
            Record::Vouched { instance, revision } => {
                self.update(instance, |entry| entry.vouched = Some(*revision));
            }
            Record::Recovers(of, Some(epoch)) => _ = self.recoveries.insert(of.clone(), *epoch),
            Record::Recovers(of, None) => _ = self.recoveries.remove(of),
            Record::Pinned { instance, states } => {
                self.pinned.insert(instance.clone(), states.iter().copied().collect());
                self.pinned.retain(|_, states| !states.is_empty());
            }
            Record::LastTableActedOn(version) => self.acted_on = self.acted_on.max(*version),
            Record::Grants { lease_ms } => self.grants_ms = self.grants_ms.max(*lease_ms),
            Record::Voters(known) => self.voters = (**known).clone(),
            Record::TrialFailed(instance, trial) => {
                self.update(instance, |entry| entry.failed_trial = Some(*trial));
            }
            // No simulated service has secrets.
            Record::Key(..) | Record::Forgotten(_) => {}
        }
    }
}

impl Expected {
    /// Whether `found` is the result of the acknowledged records and some of the records after them.
    fn explains(&self, found: &Summary) -> bool {
        let mut summary = self.acknowledged.clone();
        if summary.agrees_with(found) {
            return true;
        }
        self.pending.iter().any(|(_, record)| {
            summary.add(record);
            summary.agrees_with(found)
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
        kind::LIFECYCLE | kind::EFFECT | kind::DURABLE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let name = self.name();
        let journal = &mut self.expected[usize::from(seen.board)];
        match seen.what {
            SimEvent::Durable(op) => {
                if let Some((first, record)) = journal.pending.pop_front() {
                    journal.acknowledged.add(&record);
                    if first != op {
                        let text =
                            format!("the disk acknowledged {op:?} before the earlier {first:?}");
                        let board = Some(seen.board);
                        findings.push(Finding { at: seen.at, rule: name, board, text });
                    }
                }
            }
            SimEvent::DiskLost => *journal = Expected::default(),
            SimEvent::SetBack => journal.is_restored = true,
            SimEvent::Boot(boot) => {
                let found = Summary::of(boot.durable);
                // The driver writes the identity before the first process starts.
                journal.acknowledged.identity = Some(boot.node);
                if !journal.is_restored && !journal.explains(&found) {
                    let text = format!(
                        "the disk had acknowledged {:?}, but the journal has {found:?}",
                        journal.acknowledged
                    );
                    let board = Some(seen.board);
                    findings.push(Finding { at: seen.at, rule: name, board, text });
                }
                *journal = Expected { acknowledged: found, ..Expected::default() };
            }
            what => {
                if let Some((op, record)) = what.record() {
                    journal.pending.push_back((op, record.clone()));
                }
            }
        }
    }
}
