//! When a service with the write log is captured.

use super::*;
use crate::base::bounded::List;
use crate::interface::io::FsyncNeed;
use crate::state::hosting::HostedLog;

/// An active whose standby holds its first state and follows the log.
fn followed(board: &mut TestBoard) -> (Copies, Hosting) {
    let (standby, hosting) = runs(board);
    let spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
    let spec = board.specs.put(order(2, Action::Run(Box::new(spec)))).unwrap();
    let log = Some(HostedLog { is_followed: true, ..HostedLog::default() });
    let hosting = Hosting { spec, log, ..hosting };
    let mut copies = Copies::default();
    copies.on_hosting(&mut board.ctx(0), kv(), hosting.clone());
    let id = CheckpointId { epoch: hosting.epoch, seq: 1 };
    copies.on_captured(&mut board.ctx(10), &kv(), id, Ok(Capture::default()));
    copies.on_stored(&mut board.ctx(20), standby, &Stored { instance: kv(), id });
    board.effects();
    (copies, hosting)
}

fn with(hosting: &Hosting, log: HostedLog) -> Hosting {
    Hosting { log: Some(log), ..hosting.clone() }
}

fn due(copies: &Copies) -> Option<Time> {
    copies.poll_timeout().map(|timeout| timeout.at)
}

#[test]
fn captures_are_rare_only_while_all_targets_follow_the_log() {
    let mut board = TestBoard::new();
    let (mut copies, hosting) = followed(&mut board);
    assert_eq!(due(&copies), Some(at(3_600_000)));
    copies.on_hosting(&mut board.ctx(30), kv(), with(&hosting, HostedLog::default()));
    assert_eq!(due(&copies), Some(at(1_000)));
}

#[test]
fn a_slow_standby_gets_both_states_after_a_large_removal() {
    let mut board = TestBoard::new();
    let (mut copies, hosting) = followed(&mut board);
    let [large, small] = [1_000, 2_000].map(|ms| {
        copies.capture_now(&mut board.ctx(ms), &kv());
        let id = captures_and_offers(&mut board).0[0];
        copies.on_captured(&mut board.ctx(ms), &kv(), id, Ok(Capture::default()));
        id
    });
    copies.capture_soon(&kv());
    for (ms, id) in [(5_000, large), (6_000, small)] {
        copies.handle_timeout(&mut board.ctx(ms));
        assert_eq!(captures_and_offers(&mut board).0, []);
        copies.on_stored(&mut board.ctx(ms), hosting.targets[0], &Stored { instance: kv(), id });
    }
    copies.handle_timeout(&mut board.ctx(6_000));
    assert!(board.effects().iter().any(|it| matches!(it, Effect::Capture { unless: None, .. })));
}

#[test]
fn a_broken_log_gets_a_new_state_at_once_and_a_pause_after_a_failure() {
    let mut board = TestBoard::new();
    let (mut copies, hosting) = followed(&mut board);
    let log = HostedLog { wants_state: true, is_followed: true, ..HostedLog::default() };
    copies.on_hosting(&mut board.ctx(30), kv(), with(&hosting, log));
    let [Effect::Capture { id, unless: None, .. }] = board.effects()[..] else { panic!() };
    copies.on_captured(&mut board.ctx(40), &kv(), id, Err("the disk is full".to_owned()));
    assert_eq!(due(&copies), Some(at(1_040)));
}

#[test]
fn a_capture_that_began_before_a_board_was_needed_proves_nothing() {
    let mut board = TestBoard::new();
    let (mut copies, hosting) = followed(&mut board);
    copies.handle_timeout(&mut board.ctx(3_600_000));
    let early = captures_and_offers(&mut board).0[0];
    let need = FsyncNeed::Boards(List::capped(hosting.targets.clone()));
    let log = HostedLog { need, catch_up: Some(7), is_followed: true, ..HostedLog::default() };
    copies.on_hosting(&mut board.ctx(3_600_005), kv(), with(&hosting, log));
    assert!(matches!(board.effects()[..], [Effect::Fsyncs { .. }]));
    copies.on_captured(&mut board.ctx(3_600_010), &kv(), early, Ok(Capture::default()));
    let next = captures_and_offers(&mut board).0[0];
    let unchanged = Capture { unchanged: true, ..Capture::default() };
    let is_proof = |notice: &Notice| matches!(notice, Notice::Proof(..));
    assert!(!copies.take_notices().iter().any(is_proof));
    copies.on_captured(&mut board.ctx(60_020), &kv(), next, Ok(unchanged));
    assert!(copies.take_notices().contains(&Notice::Proof(kv(), (hosting.epoch, 7), early)));
}

#[test]
fn a_log_that_stays_broken_gets_ever_fewer_states_unless_an_fsync_waits() {
    let mut board = TestBoard::new();
    let (mut copies, hosting) = followed(&mut board);
    let broken = HostedLog { wants_state: true, ..HostedLog::default() };
    copies.on_hosting(&mut board.ctx(1_000), kv(), with(&hosting, broken.clone()));
    let mut repairs = Vec::new();
    for ms in (1_000..100_000).step_by(100) {
        copies.handle_timeout(&mut board.ctx(ms));
        for effect in board.effects() {
            let Effect::Capture { id, unless, .. } = effect else { continue };
            repairs.extend(unless.is_none().then_some(ms));
            let capture = Capture { unchanged: unless.is_some(), ..Capture::default() };
            copies.on_captured(&mut board.ctx(ms), &kv(), id, Ok(capture));
            let stored = Stored { instance: kv(), id: unless.unwrap_or(id) };
            copies.on_stored(&mut board.ctx(ms), hosting.targets[0], &stored);
        }
    }
    assert_eq!(repairs, [1_000, 1_500, 2_500, 4_500, 8_500, 16_500, 32_500, 64_500, 96_500]);
    let held = HostedLog { holds_fsyncs: true, ..broken };
    copies.on_hosting(&mut board.ctx(100_000), kv(), with(&hosting, held));
    assert!(matches!(board.effects()[..], [Effect::Capture { unless: None, .. }]));
}
