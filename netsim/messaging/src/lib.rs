//! Simulates maps, leaders and queues: the command `netsim messaging`.
//!
//! The machines of `hedgerow-messaging` are the real ones, with their files on disks in memory. The network and the failover
//! of the maps are models. A seed decides everything, so it repeats its run exactly.
//!
//! This is an inner crate, and all of it may change in any release.

mod linearizable;
mod maps;
mod queues;
mod world;

use std::ops::Range;

use clap::ValueEnum;

use self::world::Trace;

/// The options of `netsim messaging`.
#[doc(hidden)]
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Makes this mistake on purpose, to show that the checks notice it.
    #[arg(long)]
    plant: Option<Plant>,
    /// Prints what happens, one line each.
    #[arg(long)]
    timeline: bool,
}

/// A mistake of the code around the machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Plant {
    /// A former active of the maps answers after the end of its lease.
    StaleRead,
    /// A commit of the maps is not synced.
    SkippedSync,
    /// A receiver reserves no ids, so a sender from an old image uses its ids again.
    ReusedIds,
}

/// What a run without a broken rule has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Counts {
    operations: usize,
    leaders: usize,
    messages: usize,
    faults: usize,
}

impl Arguments {
    /// Runs one schedule for each seed, and returns the report. An error has the first broken rule.
    pub fn run(&self, seeds: Range<u64>) -> Result<String, String> {
        let (mut counts, mut hasher, mut lines) =
            (Counts::default(), blake3::Hasher::new(), Vec::new());
        for seed in seeds.clone() {
            let mut trace = Trace::new(self.timeline);
            let result = maps::run(seed, self.plant, &mut trace, &mut counts)
                .and_then(|()| queues::run(seed, self.plant, &mut trace, &mut counts));
            hasher.update(trace.hash().as_bytes());
            lines.extend(trace.into_lines());

            if let Err(rule) = result {
                lines.push(format!("FAILED seed {seed}: {rule}"));
                lines.push(format!("repeat it with --seeds {seed}..{} --timeline", seed + 1));
                return Err(lines.join("\n"));
            }
        }

        let Counts { operations, leaders, messages, faults } = counts;
        lines.push(format!(
            "{} schedules, no rule broken: {operations} operations on maps, {leaders} leaders, {messages} messages in queues, \
             {faults} faults; trace {}",
            seeds.count(),
            &hasher.finalize().to_hex()[..16],
        ));
        Ok(lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn campaign(plant: Option<Plant>, seeds: Range<u64>) -> Result<String, String> {
        Arguments { plant, timeline: false }.run(seeds)
    }

    #[test]
    fn no_rule_is_broken_and_a_seed_repeats_its_run() {
        campaign(None, 0..12).unwrap();
        assert_eq!(campaign(None, 12..14), campaign(None, 12..14));
        assert_ne!(campaign(None, 12..13), campaign(None, 13..14));
    }

    #[test]
    fn each_planted_fault_is_caught() {
        let failure = |plant| campaign(Some(plant), 0..200).unwrap_err();
        assert!(failure(Plant::StaleRead).contains("maps-are-linearizable"));
        assert!(failure(Plant::ReusedIds).contains("sent-is-delivered"));
        failure(Plant::SkippedSync);
    }
}
