//! What the tests of all Hedgerow crates share. This crate depends on none of them: a [`Board`] gets the path of the
//! program from the test. `docs/develop/test-kit.md` is the manual.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod board;
mod disk;
mod files;
mod guard;
mod http;
mod lan;
mod manual;
mod namespace;
mod process;
mod random;
mod rounds;
mod skip;
mod temp;
mod wait;
mod weak;

pub use board::{Board, board_number, form_mesh, get, get_within, until_formed};
pub use disk::SmallDisk;
pub use files::{files_below, write_file};
pub use guard::Guard;
pub use http::{round_trip, status_and_body};
pub use lan::Lan;
pub use manual::read_page;
pub use namespace::Namespace;
pub use process::{
    Outcome, Running, children, finish, finish_within, is_alive, process_ids, without_settings,
};
pub use random::{Rng, random_bytes};
pub use rounds::{rounds, seeds};
pub use skip::{has_programs, has_root, skip};
pub use temp::{TempDir, temp_dir, temp_root};
pub use wait::{TIMEOUT, until, until_some, until_some_within, until_within};
pub use weak::{Card, CardMetrics, CardReader, Hardware, Health, Speed, Unflushed, WeakMesh};
