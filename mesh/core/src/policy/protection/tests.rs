use std::collections::BTreeSet;

use super::*;
use crate::base::bounded::{List, Text};
use crate::base::id::Incarnation;
use crate::base::signed::Signed;
use crate::interface::health::HealthFault;
use crate::parts::call_context::samples::TestBoard;
use crate::policy::placement::{choose_active, choose_standby};
use crate::service::drill::Drill;
use crate::service::exit::Exit;
use crate::service::order::samples::{order, spec};
use crate::service::order::{Action, Serving, ServingLater};
use crate::service::spec::ServiceSpec;
use crate::state::table::Table;
use crate::state::table::samples::row;
use crate::words::service::unreadable;

fn with_state() -> ServiceSpec {
    ServiceSpec { state: Some(Text::capped("state")), ..spec() }
}

fn member(board: &mut TestBoard, number: u8, arch: &str) -> NodeId {
    board.member(number, |config| config.board.arch = Text::capped(arch))
}

/// An instance with data on an aarch64 board, whose ready standby has this processor.
fn pair(arch: &str) -> (TestBoard, Row, NodeId) {
    let mut board = TestBoard::new();
    let (active, standby) = (member(&mut board, 1, "aarch64"), member(&mut board, 2, arch));
    let spec = board.specs.put(order(1, Action::Run(with_state().into()))).unwrap();
    let row = Row { spec, able: Some(true), ..row("kv", active, Some(standby)) };
    board.set_table(1, vec![row.clone()]);
    (board, row, standby)
}

fn report(board: &mut TestBoard, row: &Row, why: &str, drill: Option<Drill>) {
    let serving = Serving {
        instance: row.instance(),
        epoch: row.epoch,
        life: Incarnation(1),
        stamp: board.directory.moves(),
        node: row.active,
        runs: !row.retiring,
        spec: row.spec,
        why: Text::capped(why),
        endpoints: List::new(),
        later: ServingLater { drill, ..ServingLater::default() },
    };
    let signed = Signed::seal(&serving, board.me.keypair()).unwrap();
    assert!(board.directory.put_serving(serving, signed));
}

#[test]
fn a_fault_of_the_copy_ends_the_protection_but_a_failed_health_check_does_not() {
    let (mut board, row, standby) = pair("x86_64");
    let stopped = Row { retiring: true, ..row.clone() };
    let unhealthy = Exit::Unhealthy { why: "refused".to_owned() }.to_string();
    for (row, why, expected) in [
        (&row, "", Ok(standby)),
        (&row, "too large", Err(Gap::NotCaptured("too large"))),
        (&row, DATA_ELSEWHERE, Err(Gap::DataElsewhere)),
        (&row, unhealthy.as_str(), Ok(standby)),
        (&stopped, "it ended with exit code 1", Ok(standby)),
        (&stopped, LAST_COPY_FAILS, Err(Gap::NotCaptured(LAST_COPY_FAILS))),
    ] {
        report(&mut board, row, why, None);
        assert_eq!(board.ctx(0).protection().of(row), expected, "{why}");
    }
}

#[test]
fn another_kind_of_processor_protects_only_after_a_drill() {
    let (mut board, row, node) = pair("arm");
    assert_eq!(board.ctx(0).protection().of(&row), Err(Gap::OtherFormat(node)));
    assert!(unreadable(board.ctx(0).protection(), &row, &node).contains("`--drill 24h`"));
    for (fault, expected) in [("wrong format", Err(Gap::DrillFailed(node))), ("", Ok(node))] {
        let drill = Drill { node, at: 1, took_ms: 1, fault: Text::capped(fault) };
        report(&mut board, &row, "", Some(drill));
        assert_eq!(board.ctx(0).protection().of(&row), expected);
    }
}

#[test]
fn a_failed_drill_ends_the_protection_unless_the_standby_could_not_hold_it() {
    let (mut board, row, standby) = pair("aarch64");
    let former = member(&mut board, 3, "aarch64");
    for (node, fault, expected) in [
        (standby, "it ended with exit code 7", Err(Gap::DrillFailed(standby))),
        (standby, "a drill needs 300 MiB of free disk", Ok(standby)),
        (former, "it ended with exit code 7", Ok(standby)),
    ] {
        let drill = Drill { node, at: 1, took_ms: 1, fault: Text::capped(fault) };
        report(&mut board, &row, "", Some(drill));
        assert_eq!(board.ctx(0).protection().of(&row), expected, "{fault}");
    }
}

#[test]
fn placement_pairs_boards_whose_data_formats_fit() {
    let (mut board, first, odd) = pair("arm");
    let fitting = member(&mut board, 3, "x86_64");
    let (me, table, spec) = (board.me.id(), Table::default(), with_state());
    let (members, silent) = (&board.members, BTreeSet::from([me]));
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let row = row(name, first.active, None);
        assert_ne!(choose_active(&row.instance(), &spec, members, &table, &me, &silent), Ok(odd));
        assert_eq!(choose_standby(&row, &spec, members, &table, &me, &silent), Ok(fitting));
        let last = choose_standby(&row, &spec, members, &table, &me, &[me, fitting].into());
        assert_eq!(last, Ok(odd), "a copy there is better than none");
    }
}

#[test]
fn a_standby_with_a_fault_protects_nothing() {
    let (mut board, row, standby) = pair("x86_64");
    for (is_recovering, expected) in [(false, Err(Gap::Sick(standby))), (true, Ok(standby))] {
        board.set_sick(standby, HealthFault::Stalled, is_recovering);
        assert_eq!(board.ctx(0).protection().of(&row), expected);
    }
}
