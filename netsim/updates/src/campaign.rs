//! Random releases under random faults. Afterwards the faults end, and a good release must reach all boards.

use hedgerow_replication::vfs::{Loss, Vfs as _};
use hedgerow_updates::{Rollout, Wave};

use crate::{Hostile, Rng, World, content};

/// Runs the schedule of one seed.
///
/// # Panics
/// A board breaks a safety rule, or does not get the last release.
pub fn run(seed: u64) -> World {
    let mut rng = Rng::new("campaign", seed);
    let mut world = World::new(seed, 3 + rng.below(10));
    world.network.mbit = [2, 20, 100][rng.below(3)];
    world.network.loss_percent = [0, 0, 5][rng.below(3)];
    for version in 1..LAST {
        let rollout = Rollout {
            waves: vec![Wave { label: String::new(), percent: 30 }; rng.below(2)],
            soak_ms: rng.below(2_000) as u32,
            abort_percent: [0, 50, 100][rng.below(3)],
            at_once: rng.below(4) as u16,
            window: None,
        };
        world.publisher.add(version, content(version, rng.below(300_000)), rollout);
        world.push();
        for _ in 0..rng.below(12) {
            fault(&mut world, &mut rng, version);
            world.run(rng.below(3_000) as u64);
        }
    }
    world.partition(&[]);
    for at in 0..world.boards.len() {
        let disk = &world.boards[at].disk;
        disk.crash_before_step(u64::MAX);
        disk.set_capacity_bytes(u64::MAX);
        world.power(at, true);
    }
    world.publisher.add(LAST, content(LAST, 200_000), Rollout::default());
    world.push();
    world.settle(LAST);
    world
}

fn fault(world: &mut World, rng: &mut Rng, version: u64) {
    let at = 1 + rng.below(world.boards.len() - 1);
    let board = &mut world.boards[at];
    board.loss = Loss::ALL[rng.below(4)];
    let (disk, on) = (board.disk.clone(), board.updater.is_some());
    match rng.below(10) {
        0 => world.power(at, !on),
        1 | 2 if on => disk.crash_before_step(disk.steps() + rng.below(60) as u64),
        3 => {
            world.partition(&Vec::from_iter((0..world.boards.len()).filter(|_| rng.below(3) == 0)))
        }
        4 => drop(board.slots.unhealthy.insert(version)),
        // At most two boards are malicious, so they cannot isolate an honest board.
        5 if at <= 2 => {
            let attacks = Hostile::all(world.publisher.repository.files());
            board.hostile = Some(attacks[rng.below(attacks.len())].clone());
        }
        6 if on => disk.set_capacity_bytes(disk.used_bytes() + rng.below(100_000) as u64),
        7 => {
            let contents = disk.list("content").unwrap_or_default().into_iter();
            let mut paths = Vec::from(["metadata", "floors.a", "notes"].map(String::from));
            paths.extend(contents.map(|file| format!("content/{}", file.name)));
            disk.flip_bit(&paths[rng.below(paths.len())], rng.below(200) as u64, 0);
        }
        8 if version > 1 => {
            world.publisher.change(version, |release| release.safe = Some(version - 1));
            world.push();
        }
        _ => {
            world.power(at, false);
            world.power(at, true);
        }
    }
}

const LAST: u64 = 5;
