//! True power cuts of a volume on a real file system. This test needs root.
//!
//! The card dies at a random flush. Each write since the previous flush is then kept, lost or torn, and the page cache
//! is lost. `HEDGEROW_SEEDS` sets the count of histories, and `HEDGEROW_FILE_SYSTEM` replaces ext4.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod compare;
mod history;
mod tails;

use std::collections::BTreeMap;
use std::{env, thread};

use hedgerow_testkit::CardReader;

use crate::history::{History, Phase};

#[test]
fn a_power_cut_leaves_the_old_or_the_new_state() {
    let seeds: u64 = env::var("HEDGEROW_SEEDS").map_or(1, |it| it.parse().unwrap());
    let file_system = env::var("HEDGEROW_FILE_SYSTEM").unwrap_or_else(|_| "ext4".into());
    let mut counts = BTreeMap::<Phase, u64>::new();
    for batch in Vec::from_iter(0..seeds).chunks(CARDS_MAX) {
        let mut threads = Vec::new();
        for &seed in batch {
            let Some(reader) = CardReader::new(&file_system, CARD_BYTES) else { return };
            let thread = thread::Builder::new().name(format!("seed {seed}"));
            threads.push(thread.spawn(move || run(reader, seed)).unwrap());
        }
        let results: Vec<_> = threads.into_iter().map(|it| it.join()).collect();
        for phase in results.into_iter().flat_map(Result::unwrap) {
            *counts.entry(phase).or_default() += 1;
        }
    }
    println!("{} power cuts on {file_system}: {counts:?}", counts.values().sum::<u64>());
}

/// Returns the phase of each cut. The first history goes on until each main phase has had one.
fn run(reader: CardReader, seed: u64) -> Vec<Phase> {
    let main = [Phase::Stage, Phase::Prepare, Phase::Detach, Phase::Attach, Phase::Recovery];
    let (mut history, mut cuts) = (History::new(reader, seed), Vec::new());
    while cuts.len() < CUTS || (seed == 0 && !main.iter().all(|it| cuts.contains(it))) {
        assert!(cuts.len() < 20 * CUTS, "the cuts miss a phase: {cuts:?}");
        cuts.push(history.cut());
    }
    history.finish();
    cuts
}

const CUTS: usize = 15;
/// A history often waits for the kernel, so several run at once.
const CARDS_MAX: usize = 4;
/// XFS needs 300 MiB.
const CARD_BYTES: u64 = 320 << 20;
