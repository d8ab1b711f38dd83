//! Every value of the model, with its source. None is fitted to the paper's results.
//!
//! "The paper" is Qureshi, "Optimizing Hadoop Scheduling in Single-Board-Computer-Based Heterogeneous Clusters", Computation 12(5),
//! 2024. A value that says "assumed" has no source.

/// A kind of board.
///
/// - `one_core` and `all_cores` are the 7-zip scores in `Results.md` of Thomas Kaiser's sbc-bench, commit 53f7951: the row with the
///   newest kernel at the board's usual clock.
/// - The cards are rounded from the microSD benchmarks of pidramble.com: 18 MB/s with the reader of a Pi 2 or 3, and 43 MB/s in a
///   Pi 4. The latter is assumed for all stronger boards.
/// - The links are Gigabit Ethernet (section 4.1 of the paper), but the port of a Pi 3B has 100 Mbit/s.
/// - The memory is from sections 2.1 and 3.1. The Pi 5 for 80 USD of section 5 is the one with 8 GB.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Kind {
    pub(crate) memory_mib: u64,
    pub(crate) cores: u16,
    pub(crate) one_core: f64,
    pub(crate) all_cores: f64,
    /// MB/s.
    pub(crate) card: f64,
    /// MB/s.
    pub(crate) link: f64,
}

pub(crate) const PI_3B: Kind =
    Kind { memory_mib: 1024, cores: 4, one_core: 977.0, all_cores: 2970.0, card: 20.0, link: 11.0 };
pub(crate) const ODROID_XU4: Kind = Kind {
    memory_mib: 2048,
    cores: 8,
    one_core: 1706.0,
    all_cores: 8730.0,
    card: 40.0,
    link: 110.0,
};
pub(crate) const ROCKPRO64: Kind = Kind {
    memory_mib: 4096,
    cores: 6,
    one_core: 1833.0,
    all_cores: 7000.0,
    card: 40.0,
    link: 110.0,
};
pub(crate) const PI_5: Kind = Kind {
    memory_mib: 8192,
    cores: 4,
    one_core: 3305.0,
    all_cores: 11830.0,
    card: 40.0,
    link: 110.0,
};

/// Section 4.1 has twelve workers, and section 4.2 says that eight reducers use up the strong ones.
pub(crate) const STRONG_WORKERS: usize = 8;
pub(crate) const WEAK_WORKERS: usize = 4;

/// Plain YARN gives a board as many containers of this size as its memory holds (section 3.1).
pub(crate) const CONTAINER_MIB: u64 = 852;

/// The jobs of section 4.3. Section 4.2 names only the chunks, so its jobs are taken to be the same.
pub(crate) const GIGABYTES: [u32; 4] = [1, 2, 4, 8];
pub(crate) const REDUCERS: [u32; 4] = [1, 2, 4, 8];
pub(crate) const CHUNKS_MB: [u32; 2] = [64, 128];

/// What a program costs. All is assumed, in round values: the paper says only that Terasort is bound by input and output, and
/// WordCount by the processor. Seconds are those of one core of a Pi 3B.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    pub(crate) map_seconds_per_mb: f64,
    pub(crate) reduce_seconds_per_mb: f64,
    /// The output of the maps, as a share of their input.
    pub(crate) shuffled: f64,
}

pub(crate) const TERASORT: Program = Program {
    name: "Terasort",
    map_seconds_per_mb: 0.3,
    reduce_seconds_per_mb: 0.3,
    shuffled: 1.0,
};
pub(crate) const WORDCOUNT: Program = Program {
    name: "WordCount",
    map_seconds_per_mb: 1.0,
    reduce_seconds_per_mb: 0.3,
    shuffled: 0.1,
};

/// The start of a container with its JVM, in the same seconds. Assumed.
pub(crate) const START_SECONDS: f64 = 10.0;
/// A reducer writes what it has fetched, reads it to merge it, and writes its result.
pub(crate) const REDUCER_CARD_PASSES: f64 = 3.0;

/// Everything also runs with these multiples of the assumed seconds, to show how much they matter.
pub(crate) const CPU_FACTORS: [f64; 3] = [0.25, 1.0, 4.0];
