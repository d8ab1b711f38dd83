//! Request rates over time, and the times at which requests are due.
//!
//! Those times depend on the rate alone, never on an answer. A generator that waits for answers sends least when the service is
//! slowest, and so leaves out the worst latencies (coordinated omission).

use std::f64::consts::TAU;

use serde::{Deserialize, Serialize};

/// Requests per second, over the seconds since the rate was set.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Rate {
    /// Straight lines through these seconds and rates. The last rate stays.
    Lines(Vec<(f64, f64)>),
    /// Each rate holds from its second until the next one.
    Steps(Vec<(f64, f64)>),
    /// Begins at `low`.
    Sine { low: f64, high: f64, period: f64 },
}

impl Rate {
    pub(super) fn constant(rate: f64) -> Self {
        Self::Steps(vec![(0.0, rate)])
    }

    pub(super) fn at(&self, second: f64) -> f64 {
        let points = match self {
            Self::Lines(points) | Self::Steps(points) => points,
            Self::Sine { low, high, period } => {
                return low + (high - low) * (1.0 - (TAU * second / period).cos()) / 2.0;
            }
        };
        let (past, coming) = points.split_at(points.partition_point(|it| it.0 <= second));
        match (self, past.last(), coming.first()) {
            (Self::Lines(_), Some(from), Some(to)) => {
                from.1 + (to.1 - from.1) * (second - from.0) / (to.0 - from.0)
            }
            (_, last, _) => last.map_or(0.0, |it| it.1),
        }
    }
}

/// How the requests of one rate are spaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Spacing {
    Even,
    /// Random gaps, as with many independent users.
    Poisson,
}

/// The part of a rate that one board sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Share {
    pub(super) index: u32,
    pub(super) of: u32,
}

/// The due times of one board.
pub(super) struct Arrivals {
    rate: Rate,
    boards: f64,
    /// None: the spacing is even.
    rng: Option<blake3::OutputReader>,
    second: f64,
    /// The integral of the rate from `second` to the next request.
    remaining: f64,
}

/// A time at which the sender must wake up, in seconds since the rate was set.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tick {
    pub(super) second: f64,
    /// False: no request is due up to this time.
    pub(super) is_due: bool,
}

impl Arrivals {
    /// The same `seed` gives the same times, so two runs of a script can be compared.
    pub(super) fn new(rate: Rate, spacing: Spacing, share: Share, seed: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&share.index.to_le_bytes()).update(seed.as_bytes());
        let rng = (spacing == Spacing::Poisson).then(|| hasher.finalize_xof());
        let boards = f64::from(share.of.max(1));
        // With even spacing, the boards take turns.
        let remaining = (f64::from(share.index) + 0.5) / boards;
        let mut arrivals = Self { rate, boards, rng, second: 0.0, remaining };
        if spacing == Spacing::Poisson {
            arrivals.remaining = arrivals.gap();
        }
        arrivals
    }

    pub(super) fn next(&mut self) -> Tick {
        for _ in 0..STEPS_AHEAD_MAX {
            let rate = self.rate.at(self.second + STEP_SECONDS / 2.0) / self.boards;
            if rate * STEP_SECONDS > self.remaining {
                self.second += self.remaining / rate;
                self.remaining = self.gap();
                return Tick { second: self.second, is_due: true };
            }
            self.remaining -= rate * STEP_SECONDS;
            self.second += STEP_SECONDS;
        }
        Tick { second: self.second, is_due: false }
    }

    /// The integral of the rate between two requests. Its mean is 1.
    fn gap(&mut self) -> f64 {
        let Some(rng) = &mut self.rng else { return 1.0 };
        let mut bytes = [0; 4];
        rng.fill(&mut bytes);
        -((f64::from(u32::from_le_bytes(bytes)) + 0.5) / 2f64.powi(32)).ln()
    }
}

/// A rate counts as constant for this time.
const STEP_SECONDS: f64 = 0.001;
/// A rate may be 0 forever, so the search for the next request must pause.
const STEPS_AHEAD_MAX: u32 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: Share = Share { index: 0, of: 1 };

    fn due(rate: &Rate, spacing: Spacing, share: Share, seconds: f64) -> Vec<f64> {
        let mut arrivals = Arrivals::new(rate.clone(), spacing, share, "seed");
        let ticks = std::iter::repeat_with(|| arrivals.next()).take_while(|it| it.second < seconds);
        ticks.filter(|it| it.is_due).map(|it| it.second).collect()
    }

    #[test]
    fn the_number_of_requests_is_the_area_below_the_rate() {
        let flash = vec![(0.0, 10.0), (2.0, 110.0), (5.0, 110.0), (5.0, 10.0)];
        for (rate, area) in [
            (Rate::constant(0.0), 0),
            (Rate::constant(0.3), 3),
            (Rate::constant(5000.0), 50_000),
            (Rate::Lines(vec![(0.0, 0.0), (4.0, 100.0)]), 200 + 600),
            (Rate::Lines(flash), 120 + 330 + 50),
            (Rate::Steps(vec![(0.0, 10.0), (3.0, 0.0), (8.0, 50.0)]), 30 + 100),
            (Rate::Sine { low: 20.0, high: 60.0, period: 5.0 }, 400),
        ] {
            let count = due(&rate, Spacing::Even, ALONE, 10.0).len();
            assert!(count.abs_diff(area) <= 1, "{rate:?}: {count}");
        }
    }

    #[test]
    fn boards_take_turns() {
        let of = |index| due(&Rate::constant(10.0), Spacing::Even, Share { index, of: 2 }, 0.4);
        let ms = |index| Vec::from_iter(of(index).iter().map(|it| (it * 1e3).round()));
        assert_eq!([ms(0), ms(1)], [[50.0, 250.0], [150.0, 350.0]]);
    }

    #[test]
    fn poisson_gaps_are_exponential_and_the_same_in_each_run() {
        let run = || due(&Rate::constant(100.0), Spacing::Poisson, ALONE, 100.0);
        let times = run();
        assert!(times.len().abs_diff(10_000) < 400, "{}", times.len());
        // A share of 1/e is longer than the mean.
        let long = times.windows(2).filter(|it| it[1] - it[0] > 0.01).count();
        assert!(long.abs_diff(3679) < 200, "{long}");
        assert_eq!(times, run());
    }
}
