//! The links between the boards.

use std::collections::BTreeSet;

use crate::Rng;

/// The line of each board. Its messages queue in each direction, first in, first out.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Network {
    /// The speed of each board in each direction, Mbit/s.
    #[arg(long, default_value_t = Self::LAN.mbit, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub mbit: u64,
    /// The delay in one direction.
    #[arg(long, default_value_t = Self::LAN.delay_ms, value_parser = clap::value_parser!(u64).range(0..=10_000))]
    pub delay_ms: u64,
    /// The share of whole messages that is lost, as when a stream breaks.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=50))]
    pub loss_percent: u8,
}

impl Network {
    /// Fast Ethernet.
    pub const LAN: Self = Self { mbit: 100, delay_ms: 1, loss_percent: 0 };

    /// Queues a message on a link that is busy until `free_us`, and returns when its last byte has passed.
    pub(crate) fn transmit(self, free_us: &mut u64, now_us: u64, bytes: usize) -> u64 {
        *free_us = now_us.max(*free_us) + (bytes as u64 * 8).div_ceil(self.mbit);
        *free_us
    }
}

/// The neighbours of `me` among `boards`, as membership chooses them: all in a small mesh, else two on each ring.
pub(crate) fn neighbours(
    me: usize,
    boards: &BTreeSet<usize>,
    rings: &[Vec<usize>],
) -> BTreeSet<usize> {
    if boards.len() <= 2 * RINGS + 1 {
        return boards.iter().copied().filter(|board| *board != me).collect();
    }
    let beside = |ring: &Vec<usize>| {
        let at = ring.iter().position(|board| *board == me).expect("each ring has all boards");
        let mut others =
            ring[at + 1..].iter().chain(&ring[..at]).filter(|it| boards.contains(it)).copied();
        [others.next(), others.next_back()]
    };
    rings.iter().flat_map(beside).flatten().collect()
}

pub(crate) fn rings(boards: usize, rng: &mut Rng) -> Vec<Vec<usize>> {
    let mut rings = vec![Vec::new(); RINGS];
    for ring in &mut rings {
        (0..boards).for_each(|board| ring.insert(rng.below(board + 1), board));
    }
    rings
}

const RINGS: usize = 4;
