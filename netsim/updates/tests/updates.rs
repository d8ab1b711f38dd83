//! Rollouts under faults. The world checks the safety rules after each event; these tests check the outcomes.

use std::collections::BTreeSet;

use hedgerow_netsim_updates::{
    Hostile, Network, Publisher, START_UNIX, Spread, World, campaign, content,
};
use hedgerow_replication::vfs::Loss;
use hedgerow_updates::{EverywhereOrder, Kind, Rollout, Statement, Step, Wave};

const DAY: u64 = 86_400;
const SOAK_MS: u32 = 3_000;

/// Boards that run version 1.
fn mesh(boards: usize) -> World {
    let mut world = World::new(1, boards);
    push(&mut world, 1, 1_000, Rollout::default());
    world.settle(1);
    world
}

fn push(world: &mut World, version: u64, bytes: usize, rollout: Rollout) {
    world.publisher.add(version, content(version, bytes), rollout);
    world.push();
}

/// Board 1, then half of the boards, then the rest.
fn waves() -> Rollout {
    let waves =
        [("board=1", 100), ("", 50)].map(|(label, percent)| Wave { label: label.into(), percent });
    Rollout { waves: waves.into(), soak_ms: SOAK_MS, ..Rollout::default() }
}

/// The times at which boards began a step of version 2, in order.
fn began(world: &World, step: Step) -> Vec<u64> {
    let mut times: Vec<_> =
        world.boards.iter().filter_map(|it| it.slots.began_ms(2, step)).collect();
    times.sort();
    times
}

fn warned(world: &World, at: usize, text: &str) -> bool {
    world.boards[at].warnings.iter().any(|warning| warning.contains(text))
}

#[test]
fn a_bad_signature_installs_nothing_and_delays_no_honest_release() {
    let (mut world, mut stranger) = (mesh(4), Publisher::new(2));
    stranger.sign(START_UNIX);
    stranger.add(9, content(1, 1_000), Rollout::default());
    world.boards[3].hostile = Some(Hostile::Offers(stranger.sign(START_UNIX)));
    world.run(30_000);
    assert!((0..3).all(|at| warned(&world, at, "0 of the 1 valid signatures")));
    push(&mut world, 2, 1_000, Rollout::default());
    assert!(world.settle(2) < 5_000);
}

#[test]
fn only_a_signed_revocation_downgrades() {
    let mut world = mesh(4);
    let old = world.publisher.repository.files();
    push(&mut world, 2, 1_000, Rollout::default());
    world.settle(2);
    // The board has lost its metadata and one copy of its minimum trusted versions (`floors.a`), and reaches only the
    // malicious board.
    world.boards[3].hostile = Some(Hostile::Offers(old));
    world.partition(&[2, 3]);
    ["metadata", "floors.a"].iter().for_each(|file| world.boards[2].disk.flip_bit(file, 2, 6));
    world.power(2, false);
    world.power(2, true);
    world.run(30_000);
    assert!(warned(&world, 2, "older than the trusted version"));

    world.boards[3].hostile = None;
    world.partition(&[]);
    world.publisher.repository.remove("all/app/2").unwrap();
    world.push();
    world.run(30_000);
    assert_eq!(world.versions(), [2; 4]);
    world.publisher.change(2, |release| release.safe = Some(1));
    world.push();
    world.settle(1);
}

fn one_by_one() -> Rollout {
    Rollout { at_once: 1, soak_ms: SOAK_MS, ..Rollout::default() }
}

#[test]
fn boards_take_turns_on_the_way_down() {
    let mut world = mesh(6);
    for version in [2, 3] {
        push(&mut world, version, 1_000, one_by_one());
        world.settle(version);
    }
    world.run(2_000);
    world.boards.iter_mut().for_each(|board| board.slots.history.clear());
    world.publisher.change(3, |release| release.safe = Some(2));
    world.push();
    world.settle(2);
    let (stages, commits) = (began(&world, Step::Stage), began(&world, Step::Commit));
    assert!((0..5).all(|at| commits[at] < stages[at + 1]), "{stages:?} {commits:?}");
}

#[test]
fn a_board_that_cannot_begin_holds_no_other_board() {
    for unable in 1..4 {
        let mut world = mesh(4);
        world.boards[unable].clock_error = 3650 * DAY as i64;
        push(&mut world, 2, 1_000, one_by_one());
        world.run(30_000);
        assert_eq!(began(&world, Step::Commit).len(), 3);
        assert_eq!(world.boards[0].status().releases[0].state, "stuck");
    }
}

#[test]
fn a_new_board_gets_the_version_of_most_boards_although_one_has_failed() {
    let mut world = World::new(1, 6);
    world.power(5, false);
    world.boards[4].slots.unhealthy.insert(2);
    for version in [1, 2] {
        push(&mut world, version, 1_000, Rollout { soak_ms: SOAK_MS, ..Rollout::default() });
        world.run(20_000);
    }
    world.power(5, true);
    world.run(20_000);
    assert_eq!(world.versions(), [2, 2, 2, 2, 1, 2]);
}

#[test]
fn other_content_with_an_installed_number_is_no_success() {
    let mut world = mesh(2);
    push(&mut world, 1, 2_000, Rollout::default());
    world.run(5_000);
    let rollout = &world.boards[0].status().releases[0];
    assert!(rollout.state == "halted" && rollout.boards[0].why.contains("--number"));
}

#[test]
fn each_wave_waits_for_the_soak_of_the_wave_before_even_without_the_publisher() {
    let mut world = mesh(12);
    push(&mut world, 2, 1_000, waves());
    world.run(2_000);
    world.power(0, false);
    world.run(1_000);
    assert_eq!(
        began(&world, Step::Stage),
        [world.boards[1].slots.began_ms(2, Step::Stage).unwrap()]
    );
    world.settle(2);
    let (stages, commits) = (began(&world, Step::Stage), began(&world, Step::Commit));
    assert!(stages[1] > commits[0] && stages[6] > commits[4], "{stages:?} {commits:?}");
}

#[test]
fn half_a_rollout_stays_paused_through_a_blackout_until_the_signer_resumes() {
    let mut world = mesh(8);
    push(&mut world, 2, 1_000, waves());
    world.until(60_000, |world| began(world, Step::Trial).len() == 4).unwrap();
    world.order(Statement::Pause("all/app/2".into(), 0));
    world.run(1_000);
    [false, true].into_iter().for_each(|on| (0..8).for_each(|at| world.power(at, on)));
    world.run(60_000);
    assert_eq!(world.versions().iter().filter(|version| **version == 2).count(), 4);
    assert!(world.boards.iter().all(|board| board.status().releases[0].state == "paused"));
    world.publisher.change(2, |release| release.round += 1);
    world.push();
    world.settle(2);
}

#[test]
fn a_bad_version_stops_at_the_canary_whether_that_reports_or_is_cut_off() {
    let mut world = mesh(6);
    world.boards[1].slots.unhealthy.insert(2);
    push(&mut world, 2, 1_000, waves());
    world.until(60_000, |world| began(world, Step::Trial).len() == 1).unwrap();
    for apart in [&[1][..], &[]] {
        world.partition(apart);
        world.run(60_000);
        assert_eq!(began(&world, Step::Stage).len(), 1);
        assert!(world.boards.iter().all(|board| board.slots.running() == 1));
    }
    assert_eq!(world.boards[1].slots.history.iter().filter(|it| it.2 == Step::Rollback).count(), 1);
    assert_eq!(world.boards[5].status().releases[0].state, "halted");
    push(&mut world, 3, 1_000, waves());
    world.settle(3);
}

#[test]
fn a_canary_that_is_off_holds_the_rollout() {
    let mut world = mesh(4);
    world.power(1, false);
    push(&mut world, 2, 1_000, waves());
    world.run(60_000);
    assert_eq!(world.versions(), [1; 4]);
    world.power(1, true);
    world.settle(2);
}

#[test]
#[ignore = "exhaustive"]
fn a_power_loss_before_any_disk_operation_leaves_a_committed_version() {
    let (mut interrupted, mut cuts) = (BTreeSet::new(), 0);
    for (loss, expected) in Loss::ALL.into_iter().flat_map(|loss| [(loss, 1), (loss, 2)]) {
        for operation in 0.. {
            let mut world = mesh(2);
            let board = &mut world.boards[1];
            board.loss = loss;
            board.slots.unhealthy.extend((expected == 1).then_some(2));
            board.disk.crash_before_step(board.disk.steps() + operation);
            push(&mut world, 2, 140_000, Rollout::default());
            world.run(20_000);
            let (slots, boots) = (&world.boards[1].slots, world.boards[1].boots);
            assert_eq!([slots.committed, slots.running()], [expected; 2], "{loss:?} {operation}");
            let repeated = slots.history.windows(2).filter(|pair| pair[0].2 == pair[1].2);
            interrupted.extend(repeated.map(|pair| pair[0].2));
            if boots == 1 {
                break;
            }
            cuts += 1;
        }
    }
    println!("{cuts} power losses");
    assert_eq!(interrupted.len(), 6, "each step was interrupted: {interrupted:?}");
}

#[test]
fn a_version_that_cuts_the_power_is_rolled_back() {
    let mut world = mesh(2);
    push(&mut world, 2, 1_000, waves());
    for _ in 0..8 {
        world.run(u64::from(SOAK_MS) / 2);
        world.power(1, false);
        world.power(1, true);
    }
    world.run(30_000);
    assert_eq!((began(&world, Step::Rollback).len(), world.versions()), (1, vec![1, 1]));
}

#[test]
#[ignore = "exhaustive"]
fn three_hostile_boards_of_five_only_delay() {
    for hostile in Hostile::all(Default::default()) {
        let mut world = mesh(5);
        world.boards[2..].iter_mut().for_each(|board| board.hostile = Some(hostile.clone()));
        push(&mut world, 2, 8_000_000, Rollout::default());
        let ms = world.settle(2);
        println!("{hostile:?}: {ms} ms");
        assert!(ms < 20_000, "{hostile:?}");
        assert!(!matches!(hostile, Hostile::Poisons) || warned(&world, 1, "a false chunk"));
    }
}

#[test]
fn a_download_resumes_and_the_next_version_reuses_its_chunks() {
    let mut world = mesh(2);
    (world.network.mbit, world.boards[1].loss) = (10, Loss::Nothing);
    push(&mut world, 2, 3_000_000, Rollout::default());
    world.until(60_000, |world| world.boards[1].received_bytes > 1_500_000).unwrap();
    world.power(1, false);
    world.power(1, true);
    world.settle(2);
    world.publisher.add(3, [content(3, 100), content(2, 3_000_000)].concat(), Rollout::default());
    world.push();
    world.settle(3);
    assert!(world.boards[1].received_bytes < 3_400_000, "{}", world.boards[1].received_bytes);
}

#[test]
fn a_board_fetches_from_its_own_lan_unless_that_gives_nothing() {
    const BYTES: u64 = 4_000_000;
    for (hostile, wan_bytes) in [(None, 0..BYTES / 20), (Some(Hostile::Hoards), BYTES..2 * BYTES)] {
        let mut world = mesh(6);
        world.boards[4..].iter_mut().for_each(|board| board.site = 1);
        world.power(5, false);
        push(&mut world, 2, BYTES as usize, Rollout::default());
        world.settle(2);
        world.boards.iter_mut().for_each(|board| board.sent_bytes = 0);
        world.boards[4].hostile = hostile;
        world.power(5, true);
        let ms = world.settle(2);
        let sent: u64 = world.boards[..4].iter().map(|board| board.sent_bytes).sum();
        assert!(wan_bytes.contains(&sent) && ms < 10_000, "{sent} bytes, {ms} ms");
    }
}

#[test]
fn a_metered_board_is_not_asked_for_chunks_that_another_board_has() {
    const BYTES: u64 = 4_000_000;
    for (is_metered, expected) in [(true, 0..BYTES / 20), (false, BYTES / 5..BYTES)] {
        let mut world = mesh(4);
        world.boards[1].is_metered = is_metered;
        world.power(3, false);
        push(&mut world, 2, BYTES as usize, Rollout::default());
        world.settle(2);
        world.boards[1].sent_bytes = 0;
        world.power(3, true);
        world.settle(2);
        let sent = world.boards[1].sent_bytes;
        assert!(expected.contains(&sent), "{sent} bytes");
    }
}

#[test]
fn metered_boards_on_one_lan_spare_their_uplink() {
    const BYTES: u64 = 4_000_000;
    let mut world = mesh(4);
    for board in &mut world.boards[2..] {
        (board.site, board.is_metered) = (1, true);
    }
    world.power(3, false);
    push(&mut world, 2, BYTES as usize, Rollout::default());
    world.settle(2);
    world.boards.iter_mut().for_each(|board| board.sent_bytes = 0);
    world.power(3, true);
    world.settle(2);
    let wan_bytes: u64 = world.boards[..2].iter().map(|board| board.sent_bytes).sum();
    assert!(wan_bytes < BYTES / 10, "{wan_bytes} bytes");
}

#[test]
fn a_board_that_was_away_for_sixty_days_catches_up_from_one_neighbour() {
    let mut world = mesh(3);
    world.power(2, false);
    for version in 2..=61 {
        world.start_unix += DAY;
        if version % 20 == 0 {
            world.publisher.repository.renew("root").unwrap();
        }
        push(&mut world, version, 1_000, Rollout::default());
    }
    world.settle(61);
    world.power(0, false);
    (world.boards[2].received_bytes, world.boards[2].clock_error) = (0, i64::MIN);
    world.power(2, true);
    let (ms, bytes) = (world.settle(61), world.boards[2].received_bytes);
    println!("60 releases and 3 roots behind: committed after {ms} ms and {bytes} bytes");
    assert!(ms <= 10_000 && bytes <= 64_000);
}

#[test]
fn only_a_clock_in_the_future_stops_an_installation_and_that_board_still_relays() {
    let mut world = mesh(4);
    for (at, error) in [(1, i64::MIN), (2, -10 * DAY as i64), (3, 3650 * DAY as i64)] {
        world.boards[at].clock_error = error;
    }
    world.partition(&[1, 2]);
    push(&mut world, 2, 1_000, Rollout::default());
    world.run(20_000);
    world.partition(&[0]);
    world.run(20_000);
    assert_eq!(world.versions(), [2, 2, 2, 1]);
    assert_eq!(world.boards[3].status().releases[0].state, "stale");
    world.boards[3].clock_error = 0;
    world.settle(2);
}

#[test]
#[ignore = "exhaustive"]
fn the_publisher_sends_at_most_three_copies() {
    for mbit in [100, 2] {
        let spread = Spread::measure(1, 20, 4_000_000, Network { mbit, ..Network::LAN }).unwrap();
        assert!(spread.sent[0] <= 3.0, "{spread:?}");
    }
}

#[test]
#[ignore = "exhaustive"]
fn random_faults_break_no_rule_and_a_seed_repeats_its_run() {
    let trace = |seed| {
        Vec::from_iter(
            campaign::run(seed).boards.into_iter().map(|it| (it.sent_bytes, it.slots.history)),
        )
    };
    assert_eq!(trace(0), trace(0));
    (1..12).for_each(|seed| drop(trace(seed)));
}

/// Adds a version of this kind. An empty path makes it a removal.
fn add_as(world: &mut World, version: u64, kind: Kind, path: &str) {
    world.publisher.add(version, content(version, 100), one_by_one());
    world.publisher.change(version, |it| (it.kind, it.path) = (kind, path.into()));
}

fn release_as(world: &mut World, version: u64, kind: Kind, path: &str) {
    add_as(world, version, kind, path);
    world.push();
    world.run(30_000);
}

/// Releases a service as version 1, with a rollout that continues after a board has failed.
fn release_service_despite_failures(world: &mut World) {
    add_as(world, 1, Kind::Service, "app.toml");
    world.publisher.change(1, |release| release.rollout.abort_percent = 100);
    world.push();
    world.run(30_000);
}

fn commits(world: &World, at: usize) -> Vec<u64> {
    let history = world.boards[at].slots.history.iter();
    history.filter(|it| it.2 == Step::Commit).map(|it| it.1).collect()
}

#[test]
fn a_board_that_missed_a_removal_takes_it_first_even_if_it_was_paused_and_its_content_is_gone() {
    let mut world = mesh(3);
    world.power(2, false);
    release_as(&mut world, 2, Kind::File, "");
    world.order(Statement::Pause("all/app/2".into(), 0));
    (3..=6).for_each(|version| release_as(&mut world, version, Kind::File, "elsewhere"));
    world.power(2, true);
    world.settle(6);
    assert_eq!(commits(&world, 2), [1, 2, 6]);
}

#[test]
fn a_late_removal_leaves_the_next_service_of_that_name_alone() {
    for kind in [Kind::Service, Kind::Everywhere] {
        let mut world = World::new(1, 2);
        release_as(&mut world, 1, Kind::Service, "app.toml");
        world.power(1, false);
        release_as(&mut world, 2, Kind::Service, "");
        release_as(&mut world, 3, kind, "app.toml");
        world.power(1, true);
        world.settle(3);
        let orders = [0, 1].map(|at| world.boards[at].slots.orders.contains(&2));
        assert_eq!(orders, [true, false], "{kind:?}");
    }
}

#[test]
fn a_removal_and_another_kind_in_one_push_still_remove_the_service_first() {
    for kind in [Kind::File, Kind::Everywhere] {
        let mut world = World::new(1, 2);
        world.boards[0].slots.unhealthy.insert(1);
        release_service_despite_failures(&mut world);
        // Only board 1 has the service, and it receives the push late.
        world.network.delay_ms = 3_000;
        add_as(&mut world, 2, Kind::Service, "");
        release_as(&mut world, 3, kind, "app.toml");
        world.settle(3);
        assert!(world.boards[1].slots.orders.contains(&2), "{kind:?}");
        let removed = world.boards[1].slots.began_ms(2, Step::Commit);
        assert!(kind == Kind::File || world.boards[0].slots.began_ms(3, Step::Stage) > removed);
    }
}

#[test]
fn only_a_board_that_has_a_service_removes_it() {
    let mut world = World::new(1, 3);
    for at in [0, 2] {
        world.boards[at].slots.unhealthy.insert(1);
    }
    release_service_despite_failures(&mut world);
    release_as(&mut world, 2, Kind::Service, "");
    assert_eq!(world.versions(), [0, 2, 0]);
    assert!(world.boards[1].slots.orders.contains(&2));
    assert_eq!(world.boards[0].status().releases[0].state, "done");
}

#[test]
fn a_removal_ends_an_earlier_order_for_good() {
    for (over, holds) in [(1, false), (2, true)] {
        let mut world = World::new(1, 2);
        release_as(&mut world, 1, Kind::Everywhere, "app.toml");
        world.order(Statement::Decree(
            "app".into(),
            EverywhereOrder { over, service: Some(1.into()) },
        ));
        release_as(&mut world, 2, Kind::Everywhere, "");
        release_as(&mut world, 3, Kind::File, "app");
        assert_eq!(world.versions(), [3, 3]);
        assert_eq!(world.boards[1].status().decrees.contains_key("app"), holds);
    }
}
