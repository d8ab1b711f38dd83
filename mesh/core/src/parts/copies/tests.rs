mod logged;

use core::time::Duration;

use super::*;
use crate::base::bounded::Text;
use crate::base::id::{Epoch, NodeId};
use crate::interface::io::{Capture, CommitOutcome, Transferred};
use crate::parts::call_context::samples::{TestBoard, at};
use crate::service::order::Action;
use crate::service::order::samples::{order, spec};
use crate::service::spec::{Commit, KeepStates, ServiceSpec};
use crate::state::hosting::Hosting;
use crate::state::table::Row;
use crate::state::table::samples::row;
use crate::wire::Message;
use crate::wire::copies::Stored;

/// The captures and the offers that the active has asked for.
fn captures_and_offers(board: &mut TestBoard) -> (Vec<CheckpointId>, Vec<CheckpointId>) {
    let (mut captures, mut offers) = (Vec::new(), Vec::new());
    for effect in board.effects() {
        match effect {
            Effect::Capture { id, .. } => captures.push(id),
            Effect::Send { message: Message::Offer(offer), .. } => offers.push(offer.id),
            _ => {}
        }
    }
    (captures, offers)
}

/// An active with two states. The standby holds the first one and has an offer for the second one.
fn active(board: &mut TestBoard) -> (Copies, Instance, NodeId, [CheckpointId; 2]) {
    let (standby, hosting) = runs(board);
    let (instance, epoch) = (kv(), hosting.epoch);
    let mut copies = Copies::default();
    copies.on_hosting(&mut board.ctx(0), instance.clone(), hosting);
    let states = [1, 2].map(|seq| CheckpointId { epoch, seq });
    copies.on_captured(&mut board.ctx(10), &instance, states[0], Ok(Capture::default()));
    let stored = Stored { instance: instance.clone(), id: states[0] };
    copies.on_stored(&mut board.ctx(20), standby, &stored);
    copies.handle_timeout(&mut board.ctx(60_000));
    copies.on_captured(&mut board.ctx(60_010), &instance, states[1], Ok(Capture::default()));
    assert_eq!(captures_and_offers(board), (states.to_vec(), states.to_vec()));
    (copies, instance, standby, states)
}

/// The standby, and the description of an instance that runs in its third epoch.
fn runs(board: &mut TestBoard) -> (NodeId, Hosting) {
    let standby = board.peer(1);
    let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
    spec.replicate.commit = Commit::Standby;
    let spec = board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
    let hosting = Hosting {
        epoch: row("kv", standby, None).epoch,
        base: None,
        spec,
        targets: vec![standby],
        successor: None,
        required: vec![standby],
        restoring: None,
        began_is_durable: true,
        runs: true,
        rests: false,
        resumed: false,
        log: None,
    };
    (standby, hosting)
}

fn kv() -> Instance {
    Instance { service: Text::capped("kv"), ordinal: 0 }
}

#[test]
fn a_failed_capture_is_announced_only_if_its_cause_lasts() {
    for (why, failures, is_announced) in [
        ("the folder does not fit a state", 1, true),
        ("it could not be frozen: it is being started", 2, false),
        ("it could not be frozen: the service is not running", 2, false),
        ("db changed while it was read", 2, false),
        ("db changed while it was read", 3, true),
    ] {
        let (mut board, mut copies) = (TestBoard::new(), Copies::default());
        let (_, hosting) = runs(&mut board);
        copies.on_hosting(&mut board.ctx(0), kv(), hosting);
        for round in 0..=failures {
            let ms = 10 + round * 60_000;
            let result =
                if round < failures { Err(why.to_owned()) } else { Ok(Capture::default()) };
            copies.handle_timeout(&mut board.ctx(ms));
            let id = captures_and_offers(&mut board).0[0];
            copies.on_captured(&mut board.ctx(ms), &kv(), id, result);
        }
        let notices = copies.take_notices().into_iter();
        let announced = notices
            .filter_map(|it| if let Notice::Trouble(_, why) = it { Some(why) } else { None });
        let expected = if is_announced { vec![why, ""] } else { vec![] };
        assert_eq!(announced.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_rotten_state_is_no_longer_offered_and_the_next_capture_replaces_it() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    copies.handle_timeout(&mut board.ctx(120_000));
    assert_eq!(captures_and_offers(&mut board), (vec![], vec![states[1]]), "the offer is repeated");
    copies.on_corrupt(&mut board.ctx(120_010), &instance, &states[1..]);
    let next = CheckpointId { seq: 3, ..states[0] };
    assert_eq!(captures_and_offers(&mut board), (vec![next], vec![]));
    assert_eq!(board.holdings.own(&instance).collect::<Vec<_>>(), states[..1]);
    // A confirmation that was in transit is no misbehaviour: that state was captured.
    let stored = Stored { instance: instance.clone(), id: states[1] };
    copies.on_stored(&mut board.ctx(120_020), standby, &stored);
    assert_eq!(board.holdings.confirmed(&instance, &standby), Some(states[1]));
    copies.on_captured(&mut board.ctx(120_030), &instance, next, Ok(Capture::default()));
    assert_eq!(captures_and_offers(&mut board).1, [next]);
}

#[test]
fn a_commit_without_changes_is_answered_by_the_state_that_the_standby_holds() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    let stored = Stored { instance: instance.clone(), id: states[1] };
    copies.on_stored(&mut board.ctx(60_020), standby, &stored);
    copies.on_commit(&mut board.ctx(70_000), &instance, 7);
    let effects = board.effects();
    let captures = |effect: &Effect| matches!(effect, Effect::Capture { unless, .. } if *unless == Some(states[1]));
    assert!(effects.iter().any(captures), "{effects:?}");
    let next = CheckpointId { seq: 3, ..states[0] };
    let unchanged = Capture { unchanged: true, ..Capture::default() };
    copies.on_captured(&mut board.ctx(70_010), &instance, next, Ok(unchanged));
    let answer = CommitOutcome::Ok(states[1].seq);
    let answered = |effect: &Effect| matches!(effect, Effect::Commit { ticket: 7, outcome, .. } if *outcome == answer);
    let effects = board.effects();
    assert!(effects.iter().any(answered), "{effects:?}");
    let source = copies.source(&instance).unwrap();
    assert_eq!(source.confirmed_at(), Some(at(70_000)), "the copy is as young as the last look");
    assert!(board.holdings.own(&instance).all(|own| own != next));
    // The standby may have lost its copies since.
    copies.handle_timeout(&mut board.ctx(91_000));
    let next = captures_and_offers(&mut board).0[0];
    copies.on_captured(&mut board.ctx(91_010), &instance, next, Ok(unchanged));
    assert_eq!(captures_and_offers(&mut board).1, [states[1]]);
}

#[test]
fn a_state_from_a_handover_that_was_given_up_is_not_the_last_one_of_the_next() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    copies.on_stored(
        &mut board.ctx(60_020),
        standby,
        &Stored { instance: instance.clone(), id: states[1] },
    );
    copies.close(&mut board.ctx(70_000), &instance, true);
    let first = captures_and_offers(&mut board).0[0];
    copies.close(&mut board.ctx(73_000), &instance, false);
    copies.close(&mut board.ctx(73_200), &instance, true);
    copies.take_notices();
    copies.on_captured(&mut board.ctx(75_000), &instance, first, Ok(Capture::default()));
    assert!(!copies.take_notices().iter().any(|notice| matches!(notice, Notice::Final(..))));
    assert_eq!(captures_and_offers(&mut board).0.len(), 1, "the last state is captured anew");
}

#[test]
fn after_the_last_state_of_an_epoch_no_commit_resumes_the_service() {
    let mut board = TestBoard::new();
    let (mut copies, instance, _, _) = active(&mut board);
    copies.close(&mut board.ctx(70_000), &instance, true);
    let last = captures_and_offers(&mut board).0[0];
    // A connection of a hosted service is a task of its own, which is not frozen.
    copies.on_commit(&mut board.ctx(70_010), &instance, 7);
    copies.on_captured(&mut board.ctx(70_020), &instance, last, Ok(Capture::default()));
    copies.handle_timeout(&mut board.ctx(140_000));
    assert_eq!(captures_and_offers(&mut board).0, []);
    copies.close(&mut board.ctx(150_000), &instance, false);
    assert_eq!(captures_and_offers(&mut board).0.len(), 1, "the handover was given up");
}

#[test]
fn a_service_is_paused_for_a_twentieth_of_the_time() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    let stored = Stored { instance: instance.clone(), id: states[1] };
    copies.on_stored(&mut board.ctx(60_020), standby, &stored);
    copies.handle_timeout(&mut board.ctx(70_000));
    let next = captures_and_offers(&mut board).0[0];
    let slow = Capture { stood_ms: 300, ..Capture::default() };
    copies.on_captured(&mut board.ctx(70_400), &instance, next, Ok(slow));
    copies.on_stored(
        &mut board.ctx(70_410),
        standby,
        &Stored { instance: instance.clone(), id: next },
    );
    copies.handle_timeout(&mut board.ctx(75_999));
    assert_eq!(captures_and_offers(&mut board).0, []);
    assert_eq!(copies.source(&instance).unwrap().stretched(), Some(Duration::from_secs(6)));
    copies.handle_timeout(&mut board.ctx(76_000));
    assert_eq!(captures_and_offers(&mut board).0.len(), 1);
}

#[test]
fn nothing_is_captured_until_it_is_durable_that_the_service_began() {
    let mut board = TestBoard::new();
    let (_, hosting) = runs(&mut board);
    let mut copies = Copies::default();
    let began = Hosting { began_is_durable: false, ..hosting.clone() };
    copies.on_hosting(&mut board.ctx(0), kv(), began);
    copies.handle_timeout(&mut board.ctx(60_000));
    assert_eq!(captures_and_offers(&mut board).0, []);
    copies.on_hosting(&mut board.ctx(60_010), kv(), hosting.clone());
    copies.handle_timeout(&mut board.ctx(60_020));
    assert_eq!(captures_and_offers(&mut board).0, [CheckpointId { epoch: hosting.epoch, seq: 1 }]);
}

#[test]
fn nothing_is_captured_while_the_standby_still_fetches_the_last_state() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    copies.handle_timeout(&mut board.ctx(120_000));
    assert_eq!(captures_and_offers(&mut board).0, []);
    let stored = Stored { instance, id: states[1] };
    copies.on_stored(&mut board.ctx(120_010), standby, &stored);
    copies.handle_timeout(&mut board.ctx(180_000));
    assert_eq!(captures_and_offers(&mut board).0, [CheckpointId { seq: 3, ..states[0] }]);
}

#[test]
fn a_commit_is_answered_if_the_standby_holds_the_state_that_is_rotten_here() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    copies.on_commit(&mut board.ctx(120_000), &instance, 7);
    let (captures, _) = captures_and_offers(&mut board);
    copies.on_captured(&mut board.ctx(120_010), &instance, captures[0], Ok(Capture::default()));
    let corrupt = [states[0], states[1], captures[0]];
    copies.on_corrupt(&mut board.ctx(120_020), &instance, &corrupt);
    let answers = |board: &mut TestBoard| {
        board.effects().iter().filter(|effect| matches!(effect, Effect::Commit { .. })).count()
    };
    assert_eq!(answers(&mut board), 0, "no other board has the state");
    let stored = Stored { instance: instance.clone(), id: captures[0] };
    copies.on_stored(&mut board.ctx(120_030), standby, &stored);
    assert_eq!(answers(&mut board), 1);
}

#[test]
fn a_handover_learns_that_its_last_state_is_rotten() {
    let mut board = TestBoard::new();
    let (mut copies, instance, _, states) = active(&mut board);
    copies.take_notices();
    copies.on_corrupt(&mut board.ctx(60_020), &instance, &states[..1]);
    let final_ones = |copies: &mut Copies| {
        copies.take_notices().iter().filter(|n| matches!(n, Notice::Final(_, None))).count()
    };
    assert_eq!(final_ones(&mut copies), 0, "the rotten state is not the newest one");
    copies.on_corrupt(&mut board.ctx(60_030), &instance, &states[1..]);
    assert_eq!(final_ones(&mut copies), 1);
}

#[test]
fn the_base_is_no_longer_offered_after_the_first_capture_of_the_epoch() {
    let mut board = TestBoard::new();
    let (_, hosting) = runs(&mut board);
    let base = CheckpointId { epoch: Epoch(2), seq: 9 };
    board.holdings.put(&kv(), base);
    let mut copies = Copies::default();
    let begins = Hosting { base: Some(base), runs: false, ..hosting.clone() };
    copies.on_hosting(&mut board.ctx(0), kv(), begins);
    assert_eq!(captures_and_offers(&mut board).1, [base]);
    copies.on_hosting(&mut board.ctx(100), kv(), hosting.clone());
    copies.handle_timeout(&mut board.ctx(600));
    let (captures, offers) = captures_and_offers(&mut board);
    assert_eq!(offers, [base], "no newer state exists");
    let first = CheckpointId { epoch: hosting.epoch, seq: 1 };
    assert_eq!(captures, [first]);
    copies.on_captured(&mut board.ctx(610), &kv(), first, Ok(Capture::default()));
    copies.handle_timeout(&mut board.ctx(1_200));
    assert_eq!(captures_and_offers(&mut board).1, [first]);
}

/// A drained standby may store states faster than its successor, which would then never catch up.
#[test]
fn the_next_capture_waits_for_the_successor_of_the_standby_but_not_for_long() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    let (_, hosting) = runs(&mut board);
    let next = board.peer(2);
    let both = vec![standby, next];
    let with_successor = Hosting { targets: both, successor: Some(next), ..hosting };
    copies.on_hosting(&mut board.ctx(60_020), instance.clone(), with_successor);
    let stored = |copies: &mut Copies, board: &mut TestBoard, ms, from, id| {
        let stored = Stored { instance: kv(), id };
        copies.on_stored(&mut board.ctx(ms), from, &stored);
    };
    stored(&mut copies, &mut board, 60_030, standby, states[1]);
    board.effects();
    // The successor has no state yet, and the first one may take long.
    copies.on_commit(&mut board.ctx(60_040), &instance, 1);
    let third = CheckpointId { seq: 3, ..states[1] };
    assert_eq!(captures_and_offers(&mut board).0, [third]);
    copies.on_captured(&mut board.ctx(60_050), &instance, third, Ok(Capture::default()));
    stored(&mut copies, &mut board, 60_060, standby, third);
    stored(&mut copies, &mut board, 60_070, next, states[1]);
    assert_eq!(captures_and_offers(&mut board).1, [third, third], "both get the newest state");
    copies.on_commit(&mut board.ctx(61_000), &instance, 2);
    assert_eq!(
        captures_and_offers(&mut board).0,
        [],
        "the capture waits, since the standby is ahead"
    );
    stored(&mut copies, &mut board, 62_000, next, third);
    let fourth = CheckpointId { seq: 4, ..third };
    assert_eq!(captures_and_offers(&mut board).0, [fourth], "both boards hold the same state");
    copies.on_captured(&mut board.ctx(62_010), &instance, fourth, Ok(Capture::default()));
    stored(&mut copies, &mut board, 62_020, standby, fourth);
    copies.on_commit(&mut board.ctx(110_000), &instance, 3);
    assert_eq!(captures_and_offers(&mut board).0, []);
    let due = copies.poll_timeout().expect("offers are repeated").at;
    assert!(due <= at(115_000), "{due:?}");
    copies.handle_timeout(&mut board.ctx(114_999));
    assert_eq!(captures_and_offers(&mut board).0, []);
    copies.handle_timeout(&mut board.ctx(115_000));
    let fifth = CheckpointId { seq: 5, ..third };
    assert_eq!(captures_and_offers(&mut board).0, [fifth], "the wait is over");
    copies.on_captured(&mut board.ctx(115_010), &instance, fifth, Ok(Capture::default()));
    stored(&mut copies, &mut board, 115_020, standby, fifth);
    copies.on_commit(&mut board.ctx(120_000), &instance, 4);
    assert_eq!(
        captures_and_offers(&mut board).0,
        [CheckpointId { seq: 6, ..third }],
        "the next capture does not wait again so soon"
    );
}

#[test]
fn an_urgent_commit_and_an_operator_do_not_wait_for_the_successor() {
    let captures = |timeout_ms: u32, is_manual| {
        let mut board = TestBoard::new();
        let (mut copies, instance, standby, states) = active(&mut board);
        let (_, hosting) = runs(&mut board);
        let next = board.peer(2);
        let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
        (spec.replicate.commit, spec.replicate.commit_timeout_ms) = (Commit::Standby, timeout_ms);
        let spec = board.specs.put(order(2, Action::Run(Box::new(spec)))).unwrap();
        let targets = vec![standby, next];
        let with_successor = Hosting { targets, successor: Some(next), spec, ..hosting };
        copies.on_hosting(&mut board.ctx(60_020), instance.clone(), with_successor);
        for (from, id) in [(next, states[0]), (standby, states[1])] {
            let stored = Stored { instance: kv(), id };
            copies.on_stored(&mut board.ctx(60_030), from, &stored);
        }
        board.effects();
        match is_manual {
            true => copies.capture_now(&mut board.ctx(61_000), &instance),
            false => copies.on_commit(&mut board.ctx(61_000), &instance, 1),
        }
        captures_and_offers(&mut board).0.len()
    };
    assert_eq!(captures(0, false), 0, "a commit without a timeout waits");
    assert_eq!(captures(10_001, false), 0);
    assert_eq!(captures(10_000, false), 1);
    assert_eq!(captures(0, true), 1);
}

#[test]
fn the_age_of_a_copy_counts_from_its_capture_however_long_the_transfer_takes() {
    let mut board = TestBoard::new();
    let (mut copies, instance, standby, states) = active(&mut board);
    let confirmed_at = |copies: &Copies| copies.source(&kv()).unwrap().confirmed_at();
    assert_eq!(confirmed_at(&copies), Some(at(0)));
    // While the standby still fetches the second state, a commit makes a third one.
    copies.on_commit(&mut board.ctx(100_000), &instance, 1);
    let third = CheckpointId { seq: 3, ..states[0] };
    copies.on_captured(&mut board.ctx(100_010), &instance, third, Ok(Capture::default()));
    let stored = |id| Stored { instance: kv(), id };
    copies.on_stored(&mut board.ctx(130_000), standby, &stored(states[1]));
    assert_eq!(confirmed_at(&copies), Some(at(60_000)), "it was captured then");
    copies.on_stored(&mut board.ctx(160_000), standby, &stored(third));
    assert_eq!(confirmed_at(&copies), Some(at(100_000)));
}

/// A standby that stores a state each ten minutes.
#[test]
fn older_states_stay_until_the_disk_is_nearly_full() {
    let mut board = TestBoard::new();
    let active = board.peer(1);
    let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
    spec.later.keep_states = KeepStates { hourly: 4, daily: 0 };
    let spec = board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
    let row = Row { spec, ready: true, ..row("kv", active, Some(board.me.id())) };
    let id = |seq| CheckpointId { epoch: row.epoch, seq };
    board.set_table(1, vec![row.clone()]);
    let mut copies = Copies::default();
    for seq in 1..=40 {
        let ms = seq * 600_000;
        board.time.read_clock(ms / 1_000, at(ms));
        let cost = Ok(Transferred::default());
        copies.on_fetched(&mut board.ctx(ms), kv(), id(seq), active, cost);
    }
    let held = |board: &TestBoard| board.holdings.own(&kv()).map(|id| id.seq).collect::<Vec<_>>();
    // The hours end with the states 23, 29 and 35. The last two states always stay.
    assert_eq!(held(&board), [23, 29, 35, 39, 40]);
    assert_eq!(copies.evicted_at(&kv()), None);
    // The order with a changed specification comes later than the placement table row that names it.
    board.set_table(2, vec![Row { spec: [7; 32], ..row.clone() }]);
    copies.on_table(&mut board.ctx(24_000_000));
    board.set_table(3, vec![row.clone()]);
    assert_eq!(held(&board), [23, 29, 35, 39, 40]);
    copies.evict_history(&mut board.ctx(24_000_000), None);
    assert_eq!(held(&board), [35, 39, 40]);
    assert!(copies.evicted_at(&kv()).is_some());
    // Another store reports the same disk.
    copies.evict_history(&mut board.ctx(24_001_000), None);
    assert_eq!(held(&board), [35, 39, 40]);
    copies.evict_history(&mut board.ctx(24_010_000), None);
    assert_eq!(held(&board), [39, 40], "the newest states are not given up");
    let mut kept = board.effects().into_iter().filter_map(|effect| match effect {
        Effect::Keep { states, .. } => Some(states.len()),
        _ => None,
    });
    assert_eq!(kept.next_back(), Some(2));
}

/// A standby that stores a state each hour.
#[test]
fn a_default_history_gives_way_without_a_warning() {
    for is_refused in [false, true] {
        let mut board = TestBoard::new();
        let active = board.peer(1);
        let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
        spec.later.log = Some(crate::service::spec::Fsync::Standby);
        let tag = crate::service::spec::NO_HISTORY;
        spec.later.extensions.set(tag, is_refused.then(Vec::new)).unwrap();
        let spec = board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let row = Row { spec, ready: true, ..row("kv", active, Some(board.me.id())) };
        board.set_table(1, vec![row.clone()]);
        let (mut copies, end_ms) = (Copies::default(), 10 * 3_600_000);
        for seq in 1..=10 {
            let (ms, id) = (seq * 3_600_000, CheckpointId { epoch: row.epoch, seq });
            board.time.read_clock(ms / 1_000, at(ms));
            copies.on_fetched(&mut board.ctx(ms), kv(), id, active, Ok(Transferred::default()));
        }
        let oldest = |board: &TestBoard| board.holdings.own(&kv()).next().unwrap().seq;
        if is_refused {
            assert_eq!(oldest(&board), 9);
            continue;
        }
        assert_eq!(oldest(&board), 1);
        copies.trim_default_history(&mut board.ctx(end_ms), &kv(), 1);
        assert_eq!(oldest(&board), 2);
        copies.trim_default_history(&mut board.ctx(end_ms), &kv(), 50);
        assert_eq!(oldest(&board), 7);
        copies.evict_history(&mut board.ctx(end_ms), None);
        assert_eq!((oldest(&board), copies.evicted_at(&kv())), (9, None));
    }
}
