//! Fuzz targets for the input that Hedgerow gets from peers, disks and users.
//!
//! Each target is a plain function of bytes. It panics when something is wrong: when the tested code panics,
//! or when one of its guarantees does not hold (a decoded message encodes again, a state is complete or
//! absent, nothing is written outside the folder). There are three ways to run a target:
//!
//! | what | how |
//! |---|---|
//! | the seeds under `corpus/`, and thousands of seeded random changes of them | `cargo test -p hedgerow-fuzz -- --include-ignored` |
//! | one file, for instance what a fuzzer found | `cargo run -p hedgerow-fuzz -- TARGET FILE…` |
//! | libFuzzer, coverage-guided, for as long as you like | `fuzz/run [TARGET…]` |
//!
//! Each input that has found a bug stays as a file in `corpus/TARGET/`, and runs as a regression test.
//!
//! Checksums, hashes and signatures refuse almost every changed input at once. So targets behind such a check
//! also try the input with a corrected checksum. A hostile peer can correct checksums and hashes, and a
//! member can sign its own data.

mod archive;
mod backup;
mod bytes;
mod compose;
mod delta;
mod disk;
mod group;
mod log;
mod node;
mod records;
mod restore;
mod scene;
mod state;
mod streams;
mod text;
mod updates;
mod volume;
mod wire;

// The unit tests in the program's files run with the program.
#[cfg(not(test))]
mod program;
#[cfg(not(test))]
use program::{base, operations};

pub use delta::{delta, pack};
pub use log::log;
pub use node::node;
pub use records::records;
pub use restore::restore;
pub use state::{manifest, transfer};
pub use updates::updates;
pub use volume::volume;
pub use wire::{frame, journal, ticket};

/// A named initial input.
pub type Seed = (String, Vec<u8>);

/// A target for fuzzing.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target, and of its folder under `corpus/`.
    pub name: &'static str,
    /// Takes any bytes, and panics if something is wrong.
    pub run: fn(&[u8]),
    /// Builds the initial inputs from real messages.
    pub seeds: fn() -> Vec<Seed>,
    /// Number of mutated inputs that the tests try, at most ten seconds in a debug build.
    pub mutations: u32,
}

/// The target for the parsers of a module.
macro_rules! group {
    ($module:ident) => {
        Target {
            name: stringify!($module),
            run: |data| group::run($module::PARSERS, data),
            seeds: || group::seeds($module::PARSERS),
            mutations: 1_000,
        }
    };
}

/// Every target.
pub const TARGETS: [Target; 19] = [
    Target { name: "delta", run: delta, seeds: delta::delta_seeds, mutations: 20_000 },
    Target { name: "frame", run: frame, seeds: wire::frame_seeds, mutations: 100_000 },
    Target { name: "journal", run: journal, seeds: wire::journal_seeds, mutations: 10_000 },
    Target { name: "log", run: log, seeds: log::seeds, mutations: 10_000 },
    Target { name: "manifest", run: manifest, seeds: state::manifest_seeds, mutations: 100_000 },
    Target { name: "node", run: node, seeds: node::seeds, mutations: 4_000 },
    Target { name: "pack", run: pack, seeds: delta::pack_seeds, mutations: 20_000 },
    Target { name: "records", run: records, seeds: records::seeds, mutations: 20_000 },
    Target { name: "restore", run: restore, seeds: restore::seeds, mutations: 20_000 },
    Target { name: "ticket", run: ticket, seeds: wire::ticket_seeds, mutations: 20_000 },
    Target { name: "transfer", run: transfer, seeds: state::transfer_seeds, mutations: 20_000 },
    Target { name: "updates", run: updates, seeds: updates::seeds, mutations: 1_000 },
    Target { name: "volume", run: volume, seeds: volume::seeds, mutations: 1_000 },
    group!(archive),
    group!(backup),
    group!(compose),
    group!(disk),
    group!(streams),
    group!(text),
];

/// The target with this name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.into_iter().find(|target| target.name == name)
}
