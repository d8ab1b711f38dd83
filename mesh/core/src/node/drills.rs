//! Keeps the [failed drills](crate::trust::failed_drills) in the record of this board up to date.

use super::{Node, Parts, Phase};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::io::Report;
use crate::service::drill::Drill;
use crate::service::order::Instance;
use crate::state::table::Row;
use crate::trust::failed_drills::{CopyId, FailedDrills};

impl Node {
    /// The announced drill of the standby, unless the record of the standby shows a later failure.
    pub(super) fn drill_view(&self, row: &Row) -> Option<&Drill> {
        let (protection, standby) = (self.protection(), row.standby?);
        let has_failed = protection.has_failed_drill(row, &standby);
        protection.drill(row, &standby).filter(|it| it.has_failed() == has_failed)
    }

    /// Handles the result of a drill on this board. The runtime repeats it.
    pub(super) fn on_drill(
        &mut self,
        now: Time,
        instance: &Instance,
        drill: Drill,
        out: &mut Effects,
    ) {
        // A late result of the former version would stay for ever if this version has no drills.
        let has_drills =
            |row: &&Row| self.specs.get(&row.spec).is_some_and(|it| it.drill_every().is_some());
        let row = self.directory.newest().and_then(|it| it.table.row(instance));
        match row.filter(has_drills).map(Row::copy_id) {
            Some(copy) if drill.has_failed() => _ = self.failed_drills.insert(copy),
            Some(copy) if drill.was_held() => _ = self.failed_drills.remove(&copy),
            _ => {}
        }
        self.announce_failed_drills(now, out);
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        failover.on_report(&mut ctx, instance, Report::Drilled(drill));
    }

    pub(super) fn on_stored_drill_failure(
        &mut self,
        now: Time,
        node: NodeId,
        copy: CopyId,
        out: &mut Effects,
    ) {
        if node == self.me.id() {
            self.failed_drills.insert(copy);
            self.announce_failed_drills(now, out);
        }
    }

    /// Continues the failures of an earlier process, if a member has reported some. The disk may have refused them.
    pub(super) fn resume_failed_drills(&mut self, now: Time, out: &mut Effects) {
        if let Some(earlier) = self.membership.take_earlier_drills() {
            self.failed_drills.extend(earlier.listed());
            self.announce_failed_drills(now, out);
        }
    }

    /// Forgets the failures of former roles and versions, and announces a change.
    pub(super) fn announce_failed_drills(&mut self, now: Time, out: &mut Effects) {
        if let Some(newest) = self.directory.newest() {
            let me = self.me.id();
            let rows = newest.table.rows.iter().filter(|row| row.targets().any(|it| it == me));
            self.failed_drills.retain(|copy| rows.clone().any(|row| row.copy_id() == *copy));
        }
        let failed = FailedDrills::new(self.failed_drills.iter().copied());
        if self.me.set_failed_drills(&failed) && self.phase == Phase::Running {
            self.raise_incarnation(now, Incarnation(0), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::interface::io::Input;
    use crate::node::handshake::tests::node;
    use crate::parts::call_context::samples::at;
    use crate::service::order::Action;
    use crate::service::order::samples::{order, spec};
    use crate::state::directory::Announcement;
    use crate::state::table::Table;
    use crate::state::table::samples::row;

    /// The standby of stopped instances, whose active announces nothing.
    fn standby(instances: u16, drill_ms: u32) -> (Node, Vec<Row>) {
        let ((mut node, active), mut spec) = (node(), spec());
        spec.later.drill_ms = Some(drill_ms);
        let spec = node.specs.put(order(1, Action::Run(spec.into()))).unwrap();
        let row = Row { spec, retiring: true, ..row("kv", active.id(), Some(node.me.id())) };
        let rows: Vec<_> = (0..instances).map(|ordinal| Row { ordinal, ..row.clone() }).collect();
        set_table(&mut node, 2, rows.clone());
        (node, rows)
    }

    fn set_table(node: &mut Node, number: u64, rows: Vec<Row>) {
        let master = rows[0].active;
        let mut table = Table { rows, ..Table::default() };
        table.version.number = number;
        assert!(node.directory.put(Announcement { master, table }));
        node.announce_failed_drills(at(10), &mut Effects::default());
    }

    fn report(node: &mut Node, row: &Row, fault: &str) {
        let drill = Drill { node: node.me.id(), at: 1, took_ms: 1, fault: Text::capped(fault) };
        let input = Input::Workload { instance: row.instance(), report: Report::Drilled(drill) };
        node.handle_input(at(10), input, &mut Effects::default());
    }

    #[test]
    fn a_failure_needs_no_active_and_ends_only_with_a_drill_that_was_held() {
        let (mut node, rows) = standby(2, 1000);
        for (fault, is_protected) in [
            ("exit code 7", false),
            ("a drill needs a disk that works", false),
            ("", true),
            ("exit code 7", false),
            ("a drill needs a service that works without a network", true),
        ] {
            report(&mut node, &rows[0], fault);
            assert_eq!(node.is_protected(&rows[0]), is_protected, "{fault}");
            assert!(node.is_protected(&rows[1]));
        }
    }

    #[test]
    fn a_failure_ends_with_its_version_or_its_role() {
        let changes: [fn(&mut Row); 2] = [|it| it.spec[3] ^= 1, |it| it.standby = None];
        for change in changes {
            let (mut node, mut rows) = standby(1, 1000);
            report(&mut node, &rows[0], "exit code 7");
            change(&mut rows[0]);
            set_table(&mut node, 3, rows);
            assert_eq!(node.me.record().failed_drills(), FailedDrills::default());
        }
    }

    #[test]
    fn a_stored_failure_of_this_board_is_announced_before_any_table() {
        let (mut node, other) = node();
        for (by, expected) in [(other.id(), false), (node.me.id(), true)] {
            let input = Input::StoredDrillFailure { node: by, order: [1; 32], ordinal: 2 };
            node.handle_input(at(10), input, &mut Effects::default());
            assert_eq!(
                node.me.record().failed_drills().contains(CopyId::new(&[1; 32], 2)),
                expected
            );
        }
    }

    #[test]
    fn a_late_failure_does_not_count_for_a_version_without_drills() {
        let (mut node, rows) = standby(1, 0);
        report(&mut node, &rows[0], "exit code 7");
        assert!(node.is_protected(&rows[0]));
    }

    #[test]
    fn no_failure_is_hidden_if_the_record_lacks_space() {
        let (mut node, rows) = standby(50, 1000);
        rows.iter().for_each(|row| report(&mut node, row, "exit code 7"));
        assert!(rows.iter().all(|row| !node.is_protected(row)));
        rows[..2].iter().for_each(|row| report(&mut node, row, ""));
        assert!(rows.iter().all(|row| node.is_protected(row) == (row.ordinal < 2)));
    }
}
