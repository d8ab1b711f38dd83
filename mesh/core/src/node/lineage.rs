//! Drives the comparison of copies, and decides when the driver stores its notes.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Node, Parts};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::id::{Epoch, Incarnation, NodeId};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::findings::BoardFinding;
use crate::interface::lineage::{LineageReport, Preserve};
use crate::parts::failover::renewal::next_beat;
use crate::service::order::Instance;
use crate::state::holdings::INSTANCES_MAX;
use crate::state::lineage::{Note, Setback};
use crate::wire::direct::Comparison;
use crate::words::{self, Terms};

/// Mere progress is stored at most this often, to spare the card.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3600);
/// A higher incarnation that appears later than this after the start comes from a clone, and not from the past.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(120);

/// The reports of lost writes, and for how many more hours `status` shows each.
type Losses = List<(Setback, u8), INSTANCES_MAX>;

/// The notes that were last given to the driver.
#[derive(Debug, Default)]
pub(super) struct Notes {
    stored: BTreeMap<Instance, Note>,
    losses: Losses,
    /// A hash, and then `stored` and `losses`. Empty until the first change.
    bytes: Vec<u8>,
    store_at: Time,
    poll_at: Option<Time>,
}

impl Node {
    /// The driver stores these bytes whenever they change. Nothing waits for that. Empty: there is nothing to store yet.
    pub fn lineage_notes(&self) -> &[u8] {
        &self.notes.bytes
    }

    /// The data that the driver must set aside. It answers with [`LineageReport::Preserved`].
    pub fn to_preserve(&self) -> impl Iterator<Item = (&Instance, Preserve)> {
        self.holdings.lineages.iter().filter_map(|(of, it)| Some((of, it.note.preserve?)))
    }

    /// The instances that this board has got under an epoch that the newest table has forgotten: an older row names
    /// another active. Voters from old images cause that.
    pub fn undone_takeovers(&self) -> impl Iterator<Item = (&Instance, Epoch)> {
        self.failover.undone_rows(&self.directory).map(|(instance, row)| (instance, row.epoch))
    }

    pub(super) fn on_lineage(&mut self, now: Time, report: LineageReport) -> Option<()> {
        match report {
            LineageReport::Notes(bytes) => {
                let (hash, body) = bytes.split_first_chunk::<{ blake3::OUT_LEN }>()?;
                (blake3::hash(body) == *hash).then_some(())?;
                let (notes, losses): (List<(Instance, Note), INSTANCES_MAX>, Losses) =
                    codec::decode(body).ok()?;
                self.notes.losses = losses.clone();
                for (loss, hours) in losses {
                    self.holdings.setbacks.insert(loss, now + HOUR * u32::from(hours));
                }
                for (instance, note) in notes {
                    self.holdings.lineage(&instance)?.note = note.clone();
                    self.notes.stored.insert(instance, note);
                }
            }
            LineageReport::Written(instance, end) => {
                let note = &mut self.holdings.lineage(&instance)?.note;
                note.written = note.written.max(end);
            }
            LineageReport::WrittenExactly(instance, end) => {
                self.holdings.lineage(&instance)?.exact_end = Some(end);
                self.on_lineage(now, LineageReport::Written(instance, end));
            }
            LineageReport::Received(instance, end) => {
                self.holdings.lineage(&instance)?.received = end
            }
            LineageReport::Confirmed(instance, by, at) => {
                self.failover.assignment(&instance).filter(|it| it.row.standby == Some(by))?;
                self.holdings.lineage(&instance)?.note.confirm(by, at);
            }
            LineageReport::RanWithoutLog(instance, last) => {
                // No start waits for the notes, so they may be older than that run.
                let note = &mut self.holdings.lineages.get_mut(&instance)?.note;
                note.protected.take_if(|(epoch, _)| *epoch <= last);
            }
            LineageReport::DiskMissing(instance) => {
                self.holdings.on_disk_missing(instance);
                self.failover.check_abilities_soon(now);
            }
            LineageReport::DiskReturned(instance, states) => {
                self.holdings.on_disk_returned(&instance, &states);
                self.failover.on_disk_returned(&mut self.holdings, &instance, now);
                self.notes.poll_at = Some(now);
            }
            LineageReport::LogHasGrown => self.failover.check_abilities_soon(now),
            // The caller handles it, because it has effects.
            LineageReport::DiskNearlyFull(_) => {}
            LineageReport::NotPreserved(instance) => {
                let lineage = self.holdings.lineages.get_mut(&instance)?;
                lineage.cannot_preserve = lineage.note.preserve.is_some();
            }
            LineageReport::Preserved(instance, what) => {
                let lineage = self.holdings.lineage(&instance)?;
                lineage.cannot_preserve = false;
                lineage.note.preserve.take_if(|it| *it == what);
                self.notes.poll_at = Some(now);
            }
        }
        Some(())
    }

    pub(super) fn on_comparison(
        &mut self,
        now: Time,
        from: NodeId,
        theirs: &Comparison,
        out: &mut Effects,
    ) {
        let (Parts { failover, copies, .. }, mut ctx) = self.ctx(now, out);
        failover.on_comparison(&mut ctx, from, theirs);
        // An offer or a removal may have waited for this.
        copies.on_table(&mut ctx);
        self.store_notes(now);
    }

    /// A peer knows this incarnation of this board.
    pub(super) fn check_incarnation(&mut self, now: Time, known: Incarnation, out: &mut Effects) {
        if known > self.me.record().incarnation && now < self.started_at + FIRST_CONTACT_TIME {
            let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
            authority.abstain(&mut ctx);
        }
    }

    pub(super) fn setback_findings(&self, terms: &Terms) -> Vec<BoardFinding> {
        let (me, name) = (self.id(), self.name_of(&self.id()));
        let stuck = self.holdings.lineages.iter().filter(|(_, it)| it.cannot_preserve);
        let stuck = stuck.map(|(of, _)| words::setback::not_preserved(of, me, &name));
        let recent = self.holdings.setbacks.iter().filter(|(_, until)| self.called_at < **until);
        let recent = recent.map(|(it, _)| words::setback::finding(it, me, &name, terms));
        let partner = self.authority.awaited_partner(me, &self.members, self.called_at);
        let silent = partner.filter(|it| !self.links.is_usable(it));
        let waiting = silent.map(|it| words::setback::waits_for_partner(me, &self.name_of(&it)));
        stuck.chain(recent).chain(waiting).collect()
    }

    /// A new link may lead to a new process, with another disk.
    pub(super) fn compare_again(&mut self, now: Time, peer: &NodeId, out: &mut Effects) {
        self.authority.on_linked(peer);
        for lineage in self.holdings.lineages.values_mut() {
            lineage.compared.remove(peer);
        }
        self.run_lineages(now, out);
    }

    pub(super) fn lineage_timeout(&self) -> Option<Timeout> {
        // A board without any link must decide its proofs, too.
        let first = (!self.holdings.lineages.is_empty()).then(|| self.started_at + STORE_INTERVAL);
        self.notes.poll_at.or(first).map(|at| Timeout { at, reason: "lineage" })
    }

    pub(super) fn run_lineages(&mut self, now: Time, out: &mut Effects) {
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        let is_busy = failover.advance_lineages(&mut ctx);
        let interval = if is_busy { self.me.config().preset.heartbeat } else { STORE_INTERVAL };
        let has_notes = !self.holdings.lineages.is_empty() || !self.notes.losses.is_empty();
        self.notes.poll_at = has_notes.then(|| next_beat(now, interval));
        self.store_notes(now);
    }

    fn losses(&self, now: Time) -> Losses {
        let all = self.holdings.setbacks.iter();
        let shown = all.filter(|(it, until)| **it != Setback::Own && now < **until);
        List::capped(shown.map(|(it, until)| {
            let hours = (1..u8::MAX).find(|hours| now + HOUR * u32::from(*hours) >= *until);
            (it.clone(), hours.unwrap_or(u8::MAX))
        }))
    }

    fn store_notes(&mut self, now: Time) {
        let losses = self.losses(now);
        let (notes, empty) = (&mut self.notes, Note::default());
        let is_due = self.holdings.lineages.iter().any(|(instance, lineage)| {
            let stored = notes.stored.get(instance).unwrap_or(&empty);
            lineage.note.differs_much(stored) || now >= notes.store_at && lineage.note != *stored
        });
        if !is_due && losses == notes.losses {
            return;
        }
        let all = self.holdings.lineages.iter().map(|(of, it)| (of.clone(), it.note.clone()));
        let all: List<_, INSTANCES_MAX> = List::capped(all);
        notes.losses = losses;
        if let Ok(body) = codec::encode(&(&all, &notes.losses)) {
            notes.bytes = [blake3::hash(&body).as_bytes().as_slice(), &body].concat();
        }
        (notes.stored, notes.store_at) = (all.into_iter().collect(), now + STORE_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::node::handshake::tests::node;
    use crate::parts::call_context::samples::at;
    use crate::state::directory::Announcement;
    use crate::state::table::samples::row;
    use crate::state::table::{CheckpointId, Row, Table, Version};

    fn shop() -> Instance {
        Instance { service: Text::capped("shop"), ordinal: 0 }
    }

    fn has_problem(node: &Node) -> bool {
        node.setback_findings(Terms::COMMANDS).iter().any(|it| it.is_problem)
    }

    #[test]
    fn lost_writes_are_shown_for_a_day_across_restarts() {
        let mut board = node().0;
        let loss = Setback::LostWrites { instance: shop(), by: "b".to_owned() };
        board.holdings.record_setback(loss, at(0));
        for is_shown in [true, false] {
            board.store_notes(at(0) + HOUR * 13);
            let notes = board.lineage_notes().to_vec();
            board = node().0;
            board.on_lineage(at(0), LineageReport::Notes(notes)).unwrap();
            assert_eq!(has_problem(&board), is_shown);
        }
    }

    #[test]
    fn only_an_older_row_of_another_active_undoes_a_takeover() {
        let (mut board, peer) = node();
        let (me, master) = (board.id(), peer.id());
        for (number, active, epoch, undone) in
            [(1, me, 5, None), (2, master, 4, Some(Epoch(5))), (3, master, 6, None)]
        {
            let rows = vec![Row { epoch: Epoch(epoch), ..row("shop", active, None) }];
            let version = Version { number, ..Version::default() };
            let table = Table { version, rows, ..Table::default() };
            assert!(board.directory.put(Announcement { master, table }));
            let mut out = Effects::default();
            let (Parts { failover, .. }, mut ctx) = board.ctx(at(10), &mut out);
            failover.on_table(&mut ctx);
            assert_eq!(board.undone_takeovers().next().map(|(_, epoch)| epoch), undone);
        }
    }

    #[test]
    fn a_copy_that_cannot_be_set_aside_is_a_problem() {
        let (mut board, what) = (node().0, Preserve::DoubtfulCopy(CheckpointId::default()));
        board.holdings.lineage(&shop()).unwrap().note.preserve = Some(what);
        assert!(!has_problem(&board));
        board.on_lineage(at(5), LineageReport::NotPreserved(shop()));
        assert!(has_problem(&board));
        board.on_lineage(at(6), LineageReport::Preserved(shop(), what));
        assert!(!has_problem(&board));
    }

    #[test]
    fn a_run_without_the_log_voids_the_noted_protection_of_its_epoch() {
        let mut board = node().0;
        let protected = Some((Epoch(3), row("shop", board.id(), None).spec));
        board.holdings.lineage(&shop()).unwrap().note.protected = protected;
        board.store_notes(at(0));
        for (epoch, expected) in [(2, protected), (3, None)] {
            let mut next = node().0;
            next.on_lineage(at(0), LineageReport::Notes(board.lineage_notes().to_vec()));
            next.on_lineage(at(0), LineageReport::RanWithoutLog(shop(), Epoch(epoch)));
            assert_eq!(next.holdings.lineages[&shop()].note.protected, expected);
        }
    }
}
