//! How long a job takes: its application master starts, then all maps run, then all reducers.
//!
//! A task computes, uses the SD card and uses the network, one after the other. The tasks of a board share each of these equally.

use crate::cluster::Slots;
use crate::constants::{Kind, PI_3B, Program, REDUCER_CARD_PASSES, START_SECONDS};

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Job {
    pub(crate) program: Program,
    pub(crate) chunk_mb: u32,
    pub(crate) gigabytes: u32,
    pub(crate) reducers: u32,
    /// Multiplies all work of the processor.
    pub(crate) cpu_factor: f64,
}

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Task {
    /// Seconds on one core of a Pi 3B.
    pub(crate) cpu_seconds: f64,
    pub(crate) card_mb: f64,
    pub(crate) link_mb: f64,
}

impl Job {
    pub(crate) fn seconds(&self, workers: &[Kind], slots: &Slots) -> f64 {
        let Program { map_seconds_per_mb, reduce_seconds_per_mb, shuffled, .. } = self.program;
        let (input_mb, chunk_mb) = (self.gigabytes * 1024, f64::from(self.chunk_mb));
        let fetched_mb = f64::from(input_mb) * shuffled / f64::from(self.reducers);
        let task = |seconds: f64, card_mb, link_mb| Task {
            cpu_seconds: (START_SECONDS + seconds) * self.cpu_factor,
            card_mb,
            link_mb,
        };
        let map = task(chunk_mb * map_seconds_per_mb, chunk_mb * (1.0 + shuffled), 0.0);
        let reducer =
            task(fetched_mb * reduce_seconds_per_mb, fetched_mb * REDUCER_CARD_PASSES, fetched_mb);
        task(0.0, 0.0, 0.0).seconds(&workers[slots.master], 1)
            + map.all_seconds(input_mb / self.chunk_mb, workers, &slots.maps)
            + reducer.all_seconds(self.reducers, workers, &slots.reducers)
    }
}

impl Task {
    /// The duration of the task on a board that runs `tasks` tasks at once.
    fn seconds(&self, board: &Kind, tasks: u32) -> f64 {
        let tasks = f64::from(tasks);
        self.cpu_seconds * PI_3B.one_core / board.one_core.min(board.all_cores / tasks)
            + tasks * (self.card_mb / board.card + self.link_mb / board.link)
    }

    /// The time until `count` such tasks have ended in these slots.
    pub(crate) fn all_seconds(&self, count: u32, workers: &[Kind], slots: &[usize]) -> f64 {
        // The tasks of a board are equal and begin together, so they also end together.
        let mut running = vec![0; workers.len()];
        slots.iter().take(count as usize).for_each(|worker| running[*worker] += 1);
        let mut waiting = count - running.iter().sum::<u32>();
        let busy = workers.iter().zip(running).filter(|(_, tasks)| *tasks > 0);
        let mut ends: Vec<_> =
            busy.map(|(it, tasks)| (self.seconds(it, tasks), it, tasks)).collect();
        while waiting > 0 {
            let first = ends.iter_mut().min_by(|one, other| one.0.total_cmp(&other.0));
            let (end, board, slots) = first.expect("each scheduler has a slot");
            let tasks = waiting.min(*slots);
            *end += self.seconds(board, tasks);
            waiting -= tasks;
        }
        ends.iter().map(|(end, ..)| *end).fold(0.0, f64::max)
    }
}
