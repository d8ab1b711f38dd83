//! Compression levels, and their adaptive choice.
//!
//! A sender compresses the next frame while the link transmits the previous frame. So the best level is the highest
//! level that keeps the link busy (after Ha et al., VM handoff). This module has no clock: the caller measures.

use std::fmt;
use std::time::Duration;

/// Compression may use this fraction of the spare processor time. The rest is a reserve for content that compresses
/// more slowly.
const BUDGET: f64 = 0.7;
/// The weight of a measurement falls to about a third after this many further bytes.
const DECAY_BYTES: f64 = 256.0 * 1024.0;
/// Shorter frames are not measured: their time is mostly a fixed cost, such as a round trip.
const SAMPLE_BYTES_MIN: usize = 16 << 10;

/// The compression level. A higher level gives a smaller delta, and takes longer. The receiver need not know the level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Effort {
    /// For a LAN.
    Fastest,
    /// For about 100 Mbit/s, or a slow processor.
    Fast,
    /// For about 25 Mbit/s.
    #[default]
    Normal,
    /// For a few Mbit/s, or for a delta that is sent many times.
    Smallest,
}

impl Effort {
    /// All compression levels, ascending.
    pub const ALL: [Self; 4] = [Self::Fastest, Self::Fast, Self::Normal, Self::Smallest];

    /// The name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fastest => "fastest",
            Self::Fast => "fast",
            Self::Normal => "normal",
            Self::Smallest => "smallest",
        }
    }

    /// The level of zstd.
    pub(super) fn level(self) -> i32 {
        match self {
            Self::Fastest => 1,
            Self::Fast => 3,
            Self::Normal => 7,
            Self::Smallest => 16,
        }
    }

    /// The length of the prefix for this many bytes of literals. zstd indexes the prefix again for each frame.
    pub(super) fn prefix_bytes(self, literal_bytes: usize) -> usize {
        match self {
            Self::Fastest => 0,
            Self::Fast => literal_bytes,
            Self::Normal | Self::Smallest => (literal_bytes * 16).min(384 << 10),
        }
    }

    /// The processor time per byte of a frame, relative to the lowest level.
    fn cost(self) -> f64 {
        match self {
            Self::Fastest => 1.0,
            Self::Fast => 1.5,
            Self::Normal => 2.5,
            Self::Smallest => 14.0,
        }
    }
}

impl fmt::Display for Effort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Chooses the compression level for each frame. Keep one governor for each receiver.
#[derive(Clone, Copy, Debug, Default)]
pub struct Governor {
    /// The throughput of the link, in bytes per second.
    link: Ratio,
    /// Frame bytes per second of processor time, at the lowest level.
    speed: Ratio,
    /// The ratio of processor time to wall time during compression.
    share: Ratio,
}

impl Governor {
    /// Records that the link needed the time `busy` for a frame of this size. Idle time of the link must not be
    /// included.
    pub fn on_delivered(&mut self, bytes: u64, busy: Duration) {
        if bytes >= SAMPLE_BYTES_MIN as u64 {
            self.link.add(bytes as f64, bytes as f64, busy.as_secs_f64());
        }
    }

    /// Records that a frame of this many bytes took `cpu` of processor time, and `wall` by the clock.
    pub fn on_frame(&mut self, effort: Effort, bytes: usize, cpu: Duration, wall: Duration) {
        if bytes >= SAMPLE_BYTES_MIN {
            let (bytes, cpu) = (bytes as f64, cpu.as_secs_f64());
            self.speed.add(bytes, bytes, cpu / effort.cost());
            self.share.add(bytes, cpu, wall.as_secs_f64().max(cpu));
        }
    }

    /// The compression level for the next frame. It is the default until the link and the processor are measured.
    pub fn effort(&self) -> Effort {
        let (Some(link), Some(speed), Some(share)) =
            (self.link.value(), self.speed.value(), self.share.value())
        else {
            return Effort::default();
        };
        let keeps_up = |effort: &Effort| speed / effort.cost() * share * BUDGET >= link;
        Effort::ALL.into_iter().rfind(keeps_up).unwrap_or(Effort::Fastest)
    }

    /// The measured speed of the link.
    pub fn link_bits_per_second(&self) -> Option<u64> {
        self.link.value().map(|bytes| (bytes * 8.0) as u64)
    }

    /// The part of one core that the sender gets while it makes frames. Other programs and the disk take the rest.
    pub fn spare_cpu_percent(&self) -> Option<u8> {
        self.share.value().map(|share| (share * 100.0).round() as u8)
    }
}

/// The ratio of two exponentially decaying sums.
#[derive(Clone, Copy, Debug, Default)]
struct Ratio(f64, f64);

impl Ratio {
    fn add(&mut self, bytes: f64, numerator: f64, denominator: f64) {
        let decay = (-bytes / DECAY_BYTES).exp();
        *self = Self(self.0 * decay + numerator, self.1 * decay + denominator);
    }

    fn value(&self) -> Option<f64> {
        (self.1 > 0.0).then(|| self.0 / self.1)
    }
}
