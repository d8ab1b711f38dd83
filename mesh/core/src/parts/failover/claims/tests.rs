mod active;
mod forgotten;
mod master;
mod stopped;

use std::collections::BTreeSet;

use super::super::master::standby_choice::*;
use super::super::{FutureStandby, Notice, SkipReason, SkippedBoard};
use super::*;
use crate::base::id::{Epoch, Term};
use crate::base::promises::Preset;
use crate::interface::io::Effect;
use crate::parts::call_context::samples::{TestBoard, at};
use crate::service::order::samples::run;
use crate::state::change::ChangeOf;
use crate::state::table::samples::row;
use crate::wire::failover::Grant;
use crate::wire::gossip::Liveness;

/// How the master changes the placement table row for this claim of its active, if it does.
fn judged(board: &mut TestBoard, row: &Row, claim: Claimed) -> Option<Row> {
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    let snapshot =
        AuthoritySnapshot { reign: Some((Term(1), at(60_000))), ..AuthoritySnapshot::default() };
    let (epoch, revision) = (row.epoch, row.revision);
    let claim = Claim { instance: row.instance(), epoch, revision, claim };
    failover.on_claim(&mut board.ctx(10), &snapshot, row.active, claim);
    failover.take_notices().into_iter().find_map(|notice| match notice {
        Notice::Change(change) => match change.what {
            ChangeOf::Row { row, .. } => row,
            _ => None,
        },
        _ => None,
    })
}

#[test]
fn an_active_begins_only_with_a_newer_state_of_its_lineage() {
    let mut board = TestBoard::new();
    let row = row("kv", board.peer(1), Some(board.peer(2)));
    board.set_table(1, vec![row.clone()]);
    let mut begins = |epoch, seq| {
        let base = CheckpointId { epoch: Epoch(epoch), seq };
        judged(&mut board, &row, Claimed::Begins(base)).map(|row| (row.base, row.ready))
    };
    let newer = CheckpointId { epoch: Epoch(2), seq: 41 };
    assert_eq!(begins(2, 41), Some((newer, false)), "the standby may not hold it");
    assert_eq!(begins(2, 40), None, "the row names this state already");
    assert_eq!(begins(2, 39), None, "acknowledged writes would be lost");
    assert!(begins(3, 1).is_some_and(|(_, ready)| !ready), "a trial in place begins");
    assert_eq!(begins(4, 1), None, "that epoch has not begun");
    assert_eq!(begins(1, 50), None, "the state is of another lineage");
}

#[test]
fn a_standby_without_the_last_state_is_not_ready_for_the_next_epoch() {
    let mut board = TestBoard::new();
    let [active, standby, former] = [1, 2, 3].map(|number| board.peer(number));
    let row = row("kv", active, Some(standby));
    board.set_table(1, vec![row.clone()]);
    let mut released = |to, last| {
        let next = judged(&mut board, &row, Claimed::Release { to, last }).unwrap();
        (next.active, next.ready)
    };
    let last = CheckpointId { epoch: Epoch(3), seq: 7 };
    assert_eq!(released(standby, last), (standby, true));
    assert_eq!(released(former, last), (active, false), "the former standby holds the state");
    assert_eq!(
        released(former, CheckpointId::default()),
        (active, true),
        "there is no state to hold"
    );
}

#[test]
fn a_master_removes_a_service_without_a_standby_once_its_active_is_not_bound() {
    let mut board = TestBoard::new();
    let row = Row { retiring: true, removing: true, ..row("kv", board.peer(1), None) };
    board.set_table(1, vec![row.clone()]);
    let mut snapshot =
        AuthoritySnapshot { reign: Some((Term(1), at(60_000))), ..AuthoritySnapshot::default() };
    let mut removes = |snapshot: &AuthoritySnapshot| {
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.appoint(&mut board.ctx(10), snapshot);
        failover.take_notices().len()
    };
    assert_eq!(removes(&snapshot), 1);
    snapshot.changing.insert(row.instance(), false);
    assert_eq!(removes(&snapshot), 0, "the removal is being decided");
}

/// The switch removes the standby's grants. If the active learns too late that the new row was committed, and has no
/// lease of the master, the service ends.
#[test]
fn a_standby_is_not_dropped_while_the_masters_grant_runs_out() {
    let switches = |ms| {
        let mut board = TestBoard::new();
        let [standby, next_standby, master] = [1, 2, 3].map(|number| board.peer(number));
        let row = Row {
            fill: Some(next_standby),
            ready: false,
            previous: Epoch::default(),
            base: CheckpointId::default(),
            ..row("kv", board.ctx(0).me.id(), Some(standby))
        };
        let (instance, epoch) = (row.instance(), row.epoch);
        board.set_table(1, vec![row]);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.on_table(&mut board.ctx(0));
        let snapshot = AuthoritySnapshot { master: Some(master), ..AuthoritySnapshot::default() };
        let (sent, lease_ms, as_master) = (at(100).0, 1500, true);
        let grant =
            Grant { instance: instance.clone(), epoch, sent, lease_ms, as_master, confirmed: 0 };
        failover.on_grant(&mut board.ctx(110), &snapshot, master, &grant);
        failover.switch_if_copied(&mut board.ctx(ms), &snapshot, &instance);
        let switching = |record: &Record| matches!(record, Record::Switching { .. });
        let effects = board.effects();
        effects.iter().any(|e| matches!(e, Effect::Persist { record, .. } if switching(record)))
    };
    // The lease ends at 1,600 ms. Killing takes 200 ms, and the next grant may be 250 ms away.
    assert!(switches(1_149));
    assert!(!switches(1_150));
}

fn skipped_at(began_ms: u64, why: SkipReason) -> SkippedBoard {
    let duration = Duration::from_secs(10);
    SkippedBoard { until: at(began_ms) + duration, duration, why }
}

#[test]
fn a_silent_board_is_skipped_unless_it_was_down_and_is_back() {
    let mut board = TestBoard::new();
    let peer = board.peer(1);
    let spec = board.specs.put(run(1)).unwrap();
    let row = Row { spec, ..row("kv", board.ctx(0).me.id(), None) };
    board.set_table(1, vec![row.clone()]);
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    failover
        .skipped_boards
        .entry(row.instance())
        .or_default()
        .insert(peer, skipped_at(1_000, SkipReason::Silent));
    let unable = Row { able: Some(false), ..row.clone() };
    let tried = |board: &mut TestBoard, row, ms| {
        failover.choose_untried(&board.ctx(ms), &AuthoritySnapshot::default(), row, |_| true)
    };
    assert_eq!(tried(&mut board, &row, 10_999), None);
    assert_eq!(tried(&mut board, &row, 11_000), Some(peer), "its time is over");
    let sooner = 1_000 + SKIPPED_FOR_UNABLE.as_millis() as u64;
    assert_eq!(tried(&mut board, &unable, sooner - 1), None);
    assert_eq!(tried(&mut board, &unable, sooner), Some(peer), "the standby cannot start it");
    board.members.set_standing(&peer, Liveness::Down, at(2_000));
    board.members.set_standing(&peer, Liveness::Up, at(3_000));
    assert_eq!(tried(&mut board, &row, 3_000), Some(peer));
}

#[test]
fn a_standby_that_is_able_now_is_not_skipped_any_more() {
    let mut board = TestBoard::new();
    let [standby, unable, silent] = [1, 2, 3].map(|number| board.peer(number));
    let row = row("kv", board.ctx(0).me.id(), Some(standby));
    board.set_table(1, vec![row.clone()]);
    let able = |failover: &mut Failover, board: &mut TestBoard| {
        let ctx = board.ctx(2_000);
        failover.judge_ability(&ctx, &AuthoritySnapshot::default(), &row, standby, true);
        failover.skipped_boards[&row.instance()].keys().copied().collect::<BTreeSet<_>>()
    };
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    let skipped = failover.skipped_boards.entry(row.instance()).or_default();
    skipped.insert(standby, skipped_at(1_000, SkipReason::Unable));
    skipped.insert(unable, skipped_at(1_000, SkipReason::Unable));
    skipped.insert(silent, skipped_at(1_000, SkipReason::Silent));
    assert_eq!(able(&mut failover, &mut board), BTreeSet::from([unable, silent]));
    let skipped = failover.skipped_boards.entry(row.instance()).or_default();
    skipped.insert(standby, skipped_at(1_000, SkipReason::Failed));
    assert_eq!(able(&mut failover, &mut board), BTreeSet::from([standby, unable, silent]));
}

#[test]
fn a_claim_asks_for_the_link_that_it_needs() {
    let mut board = TestBoard::new();
    let master = board.peer(1);
    board.links.on_disconnected(&master, "closed".to_owned(), at(1));
    let snapshot = AuthoritySnapshot { master: Some(master), ..AuthoritySnapshot::default() };
    let row = row("kv", board.ctx(0).me.id(), None);
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    failover.claim(&mut board.ctx(60_000), &snapshot, &row, Claimed::NeedStandby);
    let CallContext { now, members, links, out, .. } = board.ctx(60_001);
    links.handle_timeout(now, members, out);
    let connects = |e: &Effect| matches!(e, Effect::Connect { peer, .. } if *peer == master);
    assert!(board.effects().iter().any(connects));
}

#[test]
fn a_silent_standby_is_replaced_sooner_if_it_was_declared_down() {
    let mut board = TestBoard::new();
    let standby = board.peer(1);
    let row = row("kv", board.ctx(0).me.id(), Some(standby));
    board.set_table(1, vec![row.clone()]);
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    failover.on_table(&mut board.ctx(0));
    let claims = |board: &mut TestBoard, ms| {
        failover.claim_of(&board.ctx(ms), None, &failover.assignments[&row.instance()])
    };
    // A lease and the grace are 1.8 s.
    assert_eq!(claims(&mut board, 3_600), None);
    assert_eq!(claims(&mut board, 3_601), Some(Claimed::NeedStandby));
    board.members.set_standing(&standby, Liveness::Down, at(1));
    assert_eq!(claims(&mut board, 1_800), None);
    assert_eq!(claims(&mut board, 1_801), Some(Claimed::NeedStandby));
}
