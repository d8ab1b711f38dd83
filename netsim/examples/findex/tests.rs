use super::*;
use crate::constants::{Kind, PI_3B, PI_5};
use crate::job::Task;

/// Workers 0 and 1 are Pi 5, and 8 to 11 are Pi 3B.
const MIX: Mix = Mix { pi_5: 2, rockpro64: 3, odroid_xu4: 3 };

/// The slots of each worker, with that of the application master.
fn counts(slots: &Slots) -> Vec<usize> {
    let all = || slots.maps.iter().chain([&slots.master]);
    (0..12).map(|worker| all().filter(|it| **it == worker).count()).collect()
}

#[test]
fn there_are_45_mixes_of_twelve_workers() {
    assert_eq!(Mix::all().count(), 45);
    assert!(Mix::all().all(|mix| mix.workers().len() == 12));
}

#[test]
#[ignore = "exhaustive"]
fn the_mesh_fills_boards_to_their_index_and_begins_with_one_task_on_each_strong_board() {
    let slots = hedgerow(&MIX.workers(), Classes::Measured, 1).unwrap();
    assert_eq!(counts(&slots), [4, 4, 2, 2, 2, 2, 2, 2, 1, 1, 1, 1]);
    assert!(slots.master < 2 && slots.reducers[..2].iter().all(|it| *it < 2), "{slots:?}");
    let mut first = slots.reducers[..8].to_vec();
    first.sort_unstable();
    assert_eq!(first, [0, 1, 2, 3, 4, 5, 6, 7]);

    let alike = hedgerow(&MIX.workers(), Classes::Alike, 1).unwrap();
    assert_eq!(counts(&alike), [2, 2, 2, 2, 2, 2, 2, 2, 1, 1, 1, 1]);
}

#[test]
fn baselines_go_by_memory_and_differ_in_their_reducers_and_their_order() {
    for baseline in BASELINES {
        let (name, slots) = (baseline.name, baseline.slots(&MIX.workers(), 1));
        assert_eq!(counts(&slots), [9, 9, 4, 4, 4, 2, 2, 2, 1, 1, 1, 1], "{name}");
        let mut chosen = slots.reducers.iter().chain([&slots.master]);
        assert!(chosen.all(|it| (*it < 8) == name.starts_with("best")), "{name}");
        let stacks = slots.maps[..11].windows(2).any(|pair| pair[0] == pair[1]);
        assert_eq!(stacks, name.ends_with("fifo"), "{name}");
    }
}

#[test]
fn tasks_share_a_board_and_wait_for_the_first_free_slot() {
    let twice = Kind { one_core: 2.0 * PI_3B.one_core, all_cores: 2.0 * PI_3B.one_core, ..PI_5 };
    let seconds =
        |task: Task, count, slots: &[usize]| task.all_seconds(count, &[PI_3B, twice], slots);
    let computes = Task { cpu_seconds: 12.0, ..Task::default() };
    assert_eq!(seconds(computes, 1, &[1, 0]), 6.0);
    assert_eq!(seconds(computes, 3, &[1, 0]), 12.0);
    assert_eq!(seconds(computes, 4, &[0]), 48.0);
    assert_eq!(seconds(computes, 2, &[0, 0]), 12.0, "it has cores for both");
    assert_eq!(seconds(computes, 3, &[1, 1]), 18.0, "it has one core");
    let copies = Task { card_mb: PI_3B.card, link_mb: PI_3B.link, ..Task::default() };
    assert_eq!(seconds(copies, 2, &[0, 0]), 4.0);
}

#[test]
#[ignore = "exhaustive"]
fn two_runs_write_the_same_table() {
    let table = || {
        let mut out = Vec::new();
        write_mix(&mut out, MIX, 0..1).unwrap();
        String::from_utf8(out).unwrap()
    };
    let first = table();
    assert_eq!(first.lines().count(), jobs().len());
    assert_eq!(first, table());
}
