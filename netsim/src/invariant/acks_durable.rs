//! A board confirms a state only when the state is durable in its store, and only if the state is not older
//! than the epoch under which the board itself ran the service (rule `late-ack-dropped`). Otherwise the
//! former active could believe that a write is kept, although its successor started without that write.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::OpId;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::interface::journal::{Durable, Record};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::wire::Message;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;

#[derive(Default)]
pub(super) struct AcksDurable {
    stored: BTreeSet<(BoardIndex, Instance, CheckpointId)>,
    /// The newest epoch under which each board started an instance. A board may forget a start in a power
    /// cut. Then nothing of that run survives either, because no state is captured before the start is on the
    /// disk.
    began: BTreeMap<(BoardIndex, Instance), u64>,
    /// Starts whose record is not on the disk yet.
    writing: BTreeMap<(BoardIndex, OpId), (Instance, u64)>,
    durable_starts: BTreeMap<(BoardIndex, Instance), u64>,
    /// For each state: the newest epoch that starts from it. Other boards may still get the state until that epoch is
    /// used.
    bases: BTreeMap<(Instance, CheckpointId), u64>,
}

impl Invariant for AcksDurable {
    fn name(&self) -> &'static str {
        "acknowledged-states-are-durable"
    }

    fn means(&self) -> &'static str {
        "A board confirms a copy of a service's state only when the copy is safe on its disk, and \
         only if the copy is not older than the epoch under which the board itself last ran the \
         service."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE | kind::SENT | kind::LIFECYCLE | kind::EFFECT | kind::DURABLE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let board = seen.board;
        match seen.what {
            SimEvent::Sent(Effect::Send { message: Message::Stored(stored), .. }, _) => {
                let (instance, id) = (&stored.instance, stored.id);
                let (of, seq) = (id.epoch.0, id.seq);
                let began = self.began.get(&(board, instance.clone()));
                let text = if !self.stored.contains(&(board, instance.clone(), id)) {
                    format!("confirms state {of}/{seq} of {instance}, which is not in its store")
                } else if let Some(began) = began.filter(|began| {
                    let base_of = self.bases.get(&(instance.clone(), id));
                    **began > of && base_of.is_none_or(|epoch| epoch <= *began)
                }) {
                    format!(
                        "confirms state {of}/{seq} of {instance}, although it has run {instance} under the newer epoch {began}"
                    )
                } else {
                    return;
                };
                let (at, rule) = (seen.at, self.name());
                findings.push(Finding { at, rule, board: Some(board), text });
            }
            SimEvent::Boot(boot) => self.on_restart(board, boot.durable),
            SimEvent::SetBack => self.durable_starts.retain(|(of, _), _| *of != board),
            SimEvent::Durable(op) => {
                if let Some((instance, epoch)) = self.writing.remove(&(board, op)) {
                    self.durable_starts.insert((board, instance), epoch);
                }
            }
            SimEvent::DiskLost | SimEvent::Service(ServiceEvent::StateLost) => {
                self.stored.retain(|(of, ..)| *of != board);
            }
            SimEvent::Service(ServiceEvent::Kept { instance, id, .. }) => {
                self.stored.insert((board, instance.clone(), *id));
            }
            SimEvent::Service(ServiceEvent::Dropped { instance, id }) => {
                self.stored.remove(&(board, instance.clone(), *id));
            }
            SimEvent::Service(ServiceEvent::Begins { instance, epoch, .. }) => {
                self.began.insert((board, instance.clone()), *epoch);
            }
            what => match what.record() {
                Some((_, Record::Assigned(row))) => {
                    let of = self.bases.entry((row.instance(), row.base)).or_default();
                    *of = row.epoch.0.max(*of);
                }
                Some((op, Record::Began(instance, epoch))) => {
                    self.writing.insert((board, op), (instance.clone(), epoch.0));
                }
                _ => {}
            },
        }
    }
}

impl AcksDurable {
    /// A board restarted. It knows only those starts that were on the disk or, if only the process had ended, in the
    /// page cache.
    fn on_restart(&mut self, board: BoardIndex, durable: &Durable) {
        for assignment in durable.assigned.values() {
            if let Some(epoch) = assignment.began {
                let known =
                    self.durable_starts.entry((board, assignment.row.instance())).or_default();
                *known = epoch.0.max(*known);
            }
        }
        self.writing.retain(|(of, _), _| *of != board);
        self.began.retain(|(of, _), _| *of != board);
        let own = self.durable_starts.iter().filter(|((of, _), _)| *of == board);
        self.began.extend(own.map(|(key, epoch)| (key.clone(), *epoch)));
    }
}
