//! The ledger with the reports of a file server, and the receipts of its targets.

use super::*;
use crate::base::id::{Epoch, Keypair};

fn board(number: u8) -> NodeId {
    Keypair::from_seed(&[number; 32]).public()
}

fn state(seq: u64) -> CheckpointId {
    CheckpointId { epoch: Epoch(3), seq }
}

fn at(seq: u64, offset: u64) -> Option<Position> {
    Some(Position::new(state(seq), offset))
}

fn progress(ticket: u64, end: Option<Position>) -> Progress {
    Progress { ticket, end: end.map_or(LogEnd::Broken, LogEnd::Sendable), ..Progress::default() }
}

fn bypassed(ticket: u64, end: Option<Position>) -> Progress {
    Progress { ticket, end: LogEnd::Bypassed(end.unwrap()), ..Progress::default() }
}

fn unsendable(ticket: u64, segment: CheckpointId) -> Progress {
    Progress { ticket, end: LogEnd::Unsendable(segment), ..Progress::default() }
}

fn needing(boards: &[u8]) -> Ledger {
    let need = FsyncNeed::Boards(List::capped(boards.iter().copied().map(board)));
    Ledger { need, ..Ledger::default() }
}

fn sync(ledger: &mut Ledger, ticket: u64, end: Option<Position>) {
    ledger.on_progress(&progress(ticket, end), Time(0));
}

#[test]
fn an_fsync_waits_for_each_needed_board() {
    let mut ledger = needing(&[1, 2]);
    sync(&mut ledger, 1, at(1, 100));
    sync(&mut ledger, 2, at(1, 200));
    ledger.on_receipt(board(1), at(1, 200), Time(0));
    ledger.on_receipt(board(3), at(1, 200), Time(0));
    assert_eq!(ledger.take_answer(), None);
    ledger.on_receipt(board(2), at(1, 199), Time(0));
    assert_eq!((ledger.take_answer(), ledger.take_answer()), (Some(1), None));
    ledger.on_receipt(board(2), at(2, 0), Time(0));
    assert_eq!(ledger.take_answer(), None, "the log was not cut at that state");
    sync(&mut ledger, 2, at(2, 0));
    assert_eq!(ledger.take_answer(), Some(2));
}

#[test]
fn an_fsync_of_a_broken_log_waits_for_the_next_state() {
    let mut ledger = needing(&[1]);
    ledger.on_receipt(board(1), at(1, 500), Time(0));
    sync(&mut ledger, 1, None);
    ledger.on_progress(&unsendable(2, CheckpointId { epoch: Epoch(0), seq: 2 }), Time(0));
    assert!(ledger.report(Time(0)).wants_state);
    assert_eq!(ledger.take_answer(), None);
    sync(&mut ledger, 2, at(2, 70));
    assert_eq!(ledger.take_answer(), None);
    ledger.on_receipt(board(1), at(2, 0), Time(0));
    assert_eq!(ledger.take_answer(), Some(2));
}

#[test]
fn an_fsync_behind_a_bypass_gets_a_state_at_once_and_its_board_still_follows() {
    let (mut ledger, now) = (needing(&[1]), Time(0));
    ledger.on_progress(&progress(1, at(1, 100)), now);
    ledger.on_progress(&bypassed(1, at(1, 200)), now);
    assert!(!ledger.report(now).wants_state && ledger.report(now + BYPASS_DELAY).wants_state);
    ledger.on_progress(&bypassed(2, at(1, 300)), now);
    assert!(ledger.report(now).wants_state);
    assert_eq!((ledger.sendable_end(), ledger.end()), (at(1, 100), at(1, 300)));
    ledger.on_receipt(board(1), at(1, 100), now);
    assert_eq!((ledger.take_answer(), ledger.take_answer()), (Some(1), None));

    ledger.on_progress(&progress(2, at(2, 0)), now);
    ledger.set_stuck(board(1), at(1, 100));
    ledger.on_sending(board(1), now + Duration::from_secs(8));
    let report = ledger.report(now + Duration::from_secs(9));
    assert_eq!((report.wants_state, report.waits_ms), (false, 1));
    assert_eq!(*report.behind, [(board(1), 9_000)]);
    let late = ledger.report(now + SLOW_WAIT_MAX);
    assert!(late.behind.is_empty() && late.waits_ms == 60_000);
    ledger.on_receipt(board(1), at(2, 0), now);
    assert_eq!((ledger.take_answer(), ledger.sendable_end()), (Some(2), at(2, 0)));
    assert_eq!(*ledger.report(now).behind, [(board(1), 0)]);
}

#[test]
fn a_board_behind_a_bypass_is_close_until_its_state_stops_advancing() {
    let (mut ledger, begun) = (needing(&[1]), Time(0));
    let after = |seconds| begun + Duration::from_secs(seconds);
    let seen = |ledger: &Ledger, seconds| {
        let LogReport { waits_ms, behind, .. } = ledger.report(after(seconds));
        (waits_ms, behind.len(), ledger.lag_to_join(&board(1), 9_000, after(seconds)))
    };
    ledger.on_progress(&bypassed(1, at(1, 200)), begun);
    ledger.on_receipt(board(1), at(1, 0), begun);
    assert_eq!(seen(&ledger, 7), (2_000, 0, 9_000), "no capture advances");
    ledger.on_capture(Some(state(2)), after(8));
    assert_eq!(seen(&ledger, 12), (1, 1, CLOSE_LAG_MS));
    ledger.on_capture(None, after(14));
    assert_eq!(seen(&ledger, 15), (2_000, 0, 9_000), "it does not fetch its state");
    ledger.on_sending(board(1), after(16));
    assert_eq!(seen(&ledger, 17), (1, 1, CLOSE_LAG_MS));
    assert_eq!(ledger.lag_to_join(&board(1), 31_000, after(17)), 31_000);
    ledger.on_receipt(board(1), at(2, 0), after(18));
    assert_eq!(ledger.lag_to_join(&board(1), 9_000, after(18)), 9_000, "it is in the log");
}

#[test]
fn each_bypass_is_a_new_request_for_a_state() {
    let mut reported = Reported::default();
    let sent = [1, 1, 2].map(|seq| {
        let report = LogReport { wants_state: true, ..LogReport::default() };
        let reports = reported.advance(report, Some(state(seq)));
        reports.iter().map(|it| it.wants_state).collect::<Vec<_>>()
    });
    assert_eq!(sent, [vec![true], vec![], vec![false, true]]);
}

#[test]
fn an_agent_that_connects_during_a_bypass_sends_nothing_of_that_segment() {
    let mut ledger = needing(&[1]);
    ledger.on_progress(&bypassed(0, at(4, 300)), Time(0));
    assert_eq!(ledger.sendable_end(), at(4, 0));
}

#[test]
fn an_fsync_that_has_failed_waits_no_longer() {
    let mut ledger = needing(&[1]);
    sync(&mut ledger, 1, None);
    let failed = Progress { ticket: 1, answered: 1, ..Progress::default() };
    ledger.on_progress(&failed, Time(0));
    assert_eq!(ledger.report(Time(0)).waits_ms, 0);
}

#[test]
fn waiting_fsyncs_follow_a_new_need() {
    let mut ledger = Ledger::default();
    sync(&mut ledger, 7, None);
    assert_eq!(ledger.take_answer(), None);
    assert!(ledger.report(Time(0)).waits_ms > 0);
    ledger.need = FsyncNeed::Nobody;
    assert_eq!(ledger.take_answer(), Some(7));
}

#[test]
fn a_slow_board_is_not_taken_for_a_stalled_one() {
    let (mut ledger, begun) = (needing(&[1]), Time(0));
    let after = |seconds| begun + Duration::from_secs(seconds);
    ledger.on_progress(&progress(1, at(1, 900)), begun);
    ledger.on_receipt(board(1), at(1, 100), after(1));
    assert_eq!(ledger.report(after(2)).waits_ms, 2_000);
    ledger.on_receipt(board(1), at(1, 200), after(10));
    ledger.on_receipt(board(1), at(1, 200), after(11));
    assert_eq!(ledger.report(after(12)).waits_ms, 2_000);
    ledger.on_receipt(board(1), at(1, 300), after(60));
    assert_eq!(ledger.report(after(61)).waits_ms, 61_000);

    let mut ledger = needing(&[1]);
    ledger.on_progress(&progress(0, at(1, 0)), begun);
    ledger.on_progress(&unsendable(1, state(1)), begun);
    ledger.on_receipt(board(1), at(1, 100), begun);
    assert_eq!(ledger.report(after(30)).waits_ms, 1, "the state of a burst is on its way");
}

#[test]
fn a_state_waits_for_the_end_of_a_burst() {
    let wants_state = |end, has| {
        let mut ledger = Ledger { free_bytes: 1 << 40, ..needing(&[1]) };
        sync(&mut ledger, 0, at(1, end));
        ledger.on_receipt(board(1), at(1, has), Time(0));
        [Duration::ZERO, SEGMENT_AGE_MIN].map(|age| ledger.report(Time(0) + age).wants_state)
    };
    assert_eq!(wants_state(SEGMENT_BYTES + 1, 0), [false, false]);
    assert_eq!(wants_state(BURST_BYTES_MAX + 1, 0), [true, true]);
    assert_eq!(wants_state(SEGMENT_BYTES + 1, SEGMENT_BYTES), [false, true]);
    assert_eq!(wants_state(YOUNG_BYTES_MAX + 1, YOUNG_BYTES_MAX), [true, true]);
}

#[test]
fn a_board_is_as_far_behind_as_the_oldest_change_that_it_lacks() {
    let (mut ledger, begun) = (needing(&[1]), Time(0));
    for second in 0..3 {
        let progress = progress(0, at(1, 100 * (second + 1)));
        ledger.on_progress(&progress, begun + Duration::from_secs(second));
    }
    ledger.on_receipt(board(1), at(1, 100), Time(0));
    let now = begun + Duration::from_secs(3);
    assert_eq!(*ledger.report(now).behind, [(board(1), 2000)]);
    ledger.on_receipt(board(1), at(1, 300), Time(0));
    assert_eq!(*ledger.report(now).behind, [(board(1), 0)]);
}

#[test]
fn many_small_changes_ask_for_a_state() {
    let mut ledger = Ledger::default();
    let wanted = [(1, 9), (1, 50_009), (1, 50_010), (2, 50_020)].map(|(seq, changes)| {
        let end = LogEnd::Sendable(Position::new(state(seq), changes));
        ledger.on_progress(&Progress { end, changes, ..Progress::default() }, Time(0));
        ledger.report(Time(0)).wants_state
    });
    assert_eq!(wanted, [false, false, true, false]);
}

#[test]
fn records_without_a_sync_end_the_lag_but_answer_no_fsync() {
    let (mut ledger, later) = (needing(&[1]), Time(0) + Duration::from_secs(9));
    sync(&mut ledger, 0, at(1, 0));
    ledger.on_receipt(board(1), at(1, 0), Time(0));
    sync(&mut ledger, 0, at(1, 100));
    ledger.on_written(board(1), at(1, 100).unwrap(), Time(0));
    assert_eq!(*ledger.report(later).behind, [(board(1), 0)]);
    assert_eq!(ledger.covered_by_fsyncs(), at(1, 0));

    sync(&mut ledger, 1, at(1, 100));
    assert_eq!((ledger.take_answer(), ledger.covered_by_fsyncs()), (None, at(1, 100)));
    ledger.on_receipt(board(1), at(1, 100), later);
    assert_eq!(ledger.take_answer(), Some(1));
}

#[test]
fn a_board_lags_until_it_has_synced_the_fsyncs_that_did_not_wait_for_it() {
    let later = Time(0) + Duration::from_secs(9);
    let lag_ms = |ledger: &mut Ledger| {
        ledger.on_receipt(board(1), at(1, 0), Time(0));
        ledger.on_written(board(1), at(1, 100).unwrap(), Time(0));
        ledger.report(later).behind[0].1
    };

    let mut alone = Ledger { need: FsyncNeed::Nobody, ..Ledger::default() };
    sync(&mut alone, 0, at(1, 0));
    sync(&mut alone, 1, at(1, 100));
    assert_eq!((alone.take_answer(), lag_ms(&mut alone)), (Some(1), 9_000));

    let mut restarted = needing(&[1]);
    sync(&mut restarted, 0, at(1, 100));
    assert_eq!((restarted.covered_by_fsyncs(), lag_ms(&mut restarted)), (at(1, 100), 9_000));
}

#[test]
fn a_board_that_lacks_freed_records_gets_one_new_state() {
    let mut ledger = needing(&[1]);
    sync(&mut ledger, 0, at(1, 900));
    ledger.on_receipt(board(1), at(1, 100), Time(0));
    ledger.set_stuck(board(1), at(1, 100));
    assert!(ledger.report(Time(0)).wants_state);
    sync(&mut ledger, 0, at(2, 0));
    assert!(!ledger.report(Time(0)).wants_state, "that state is on its way");
}

#[test]
fn only_the_sole_needed_board_gets_a_direct_link_and_only_while_it_follows() {
    for (needed, expected) in [(&[1][..], Some(board(1))), (&[1, 2], None), (&[3], None)] {
        let mut ledger = needing(needed);
        ledger.on_progress(&progress(0, at(1, 0)), Time(0));
        (1..=2).for_each(|number| ledger.on_receipt(board(number), at(1, 0), Time(0)));
        assert_eq!(ledger.direct_target(), expected);

        ledger.need = FsyncNeed::Wait;
        assert_eq!(ledger.direct_target(), None);
    }
}

/// The ledger of a standby, board 1, and a follower, board 2.
fn followed() -> (Ledger, [NodeId; 2]) {
    (Ledger { follower: Some(board(2)), ..needing(&[1]) }, [board(1), board(2)])
}

#[test]
fn no_records_are_kept_for_a_follower_without_a_stream() {
    let (mut ledger, targets) = followed();
    sync(&mut ledger, 1, at(2, 900));
    ledger.on_receipt(board(1), at(2, 900), Time(0));
    ledger.on_receipt(board(2), at(1, 50), Time(0));
    let kept = |ledger: &Ledger| (ledger.confirmed_by(&targets), ledger.oldest_needed(&targets));
    assert_eq!(kept(&ledger), (at(1, 50), Some(state(1))));
    assert_eq!(ledger.take_answer(), Some(1));

    ledger.on_receipt(board(2), None, Time(0));
    assert_eq!(kept(&ledger), (at(2, 900), Some(state(2))));
}

#[test]
fn a_follower_neither_hastens_nor_delays_a_state() {
    let (mut ledger, _) = followed();
    let old = Time(0) + SEGMENT_AGE_MIN;
    sync(&mut ledger, 0, at(1, 900));
    ledger.on_receipt(board(2), at(1, 0), Time(0));
    ledger.set_stuck(board(2), at(1, 0));
    assert!(!ledger.report(Time(0)).wants_state && ledger.report(old).wants_state);

    ledger.set_stuck(board(2), None);
    ledger.free_bytes = u64::MAX;
    sync(&mut ledger, 0, at(1, SEGMENT_BYTES + 1));
    ledger.on_receipt(board(1), at(1, SEGMENT_BYTES + 1), Time(0));
    assert!(ledger.report(old).wants_state, "only the standby's lag delays it");
}

#[test]
fn a_follower_that_was_away_has_an_unknown_lag() {
    let (mut ledger, _) = followed();
    let later = Time(0) + Duration::from_secs(60);
    sync(&mut ledger, 0, at(1, 100));
    ledger.on_progress(&progress(0, at(1, 200)), Time(0) + Duration::from_secs(1));
    ledger.on_receipt(board(1), at(1, 200), later);
    ledger.on_progress(&progress(0, at(1, 300)), later);

    ledger.on_receipt(board(2), at(1, 100), later);
    assert_eq!(ledger.report(later).behind[1], (board(2), u32::MAX));
    ledger.on_receipt(board(2), at(1, 200), later);
    assert_eq!(ledger.report(later).behind[1], (board(2), 1));
}
