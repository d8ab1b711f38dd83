//! How long a repetitive test runs. `cargo test` does not optimise our crates, so it runs fewer rounds than the full
//! checks, which set `HEDGEROW_ALL_ROUNDS=1`.

use std::env;
use std::ops::Range;

/// `all` in the full checks, and `quick` otherwise.
pub fn rounds<T>(quick: T, all: T) -> T {
    if env::var_os("HEDGEROW_ALL_ROUNDS").is_some_and(|value| value == "1") { all } else { quick }
}

/// `count` seeds in the full checks, and a quarter of them otherwise. `HEDGEROW_SEEDS` sets any other count.
pub fn seeds(count: u64) -> Range<u64> {
    match env::var("HEDGEROW_SEEDS") {
        Ok(chosen) => 0..chosen.parse().expect("HEDGEROW_SEEDS must be a number"),
        Err(_) => 0..rounds(count.div_ceil(4), count),
    }
}
