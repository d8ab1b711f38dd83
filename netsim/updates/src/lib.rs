//! Signed updates in virtual time.
//!
//! Each board runs the production [`Updater`](hedgerow_updates::Updater) with the real verifier, chunk store and
//! journal. The network, the disk, the member list, the signatures of notes and the work of each installation step
//! are models. The seed decides everything, and a board that breaks a safety rule causes a panic.

mod board;
pub mod campaign;
mod command;
mod federation;
mod hostile;
mod network;
mod publisher;
mod shared_disk;
mod slots;
mod world;

pub use board::{Board, Seal};
pub use command::{Arguments, Spread};
pub use federation::Federation;
pub use hostile::Hostile;
pub use network::Network;
pub use publisher::{Publisher, content};
pub use slots::Slots;
pub use world::World;

/// The time of day at which each run begins.
pub const START_UNIX: u64 = 1_800_000_000;

/// Seeded random numbers.
struct Rng(blake3::OutputReader);

impl Rng {
    fn new(purpose: &str, seed: u64) -> Self {
        Self(blake3::Hasher::new_derive_key(purpose).update(&seed.to_le_bytes()).finalize_xof())
    }

    fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % end
    }
}
