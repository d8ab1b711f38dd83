//! The weights of the instances of a service, from the metrics that one board has.
//!
//! Clients change the metrics, and all boards react to the metrics at the same time. So three rules keep the weights
//! from oscillating:
//!
//! - Each step goes only a quarter of the way to what the metrics ask for.
//! - An instance that is nearly as good as the best one has the full weight. So one outlier changes nothing.
//! - No instance falls below a tenth of the full weight, so its metrics stay fresh and it can recover.

use crate::service::routing::Policy;

/// The weight of the best instance.
pub const WEIGHT_FULL: u32 = 100;
/// The lowest weight that a policy gives.
pub const WEIGHT_MIN: u32 = 10;

const LEVEL_BEST: u32 = 1000;
/// From this level on, an instance has the full weight.
const LEVEL_GOOD: u32 = 750;
/// A step moves a level by its distance to the target, divided by this number.
const STEP_PARTS: u32 = 4;
/// Added to each metric, so that differences between small metrics count little.
const CPU_NOISE_MILLICORES: u64 = 250;
const LATENCY_NOISE_US: u64 = 1000;

/// How an instance has compared with the best one during the last steps, in parts per thousand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Level(u32);

impl Default for Level {
    fn default() -> Self {
        Self(LEVEL_BEST)
    }
}

impl Level {
    /// The weight, from [`WEIGHT_MIN`] to [`WEIGHT_FULL`].
    pub fn weight(self) -> u32 {
        (self.0 * WEIGHT_FULL / LEVEL_GOOD).clamp(WEIGHT_MIN, WEIGHT_FULL)
    }

    fn towards(self, goal: u32) -> Self {
        let step = self.0.abs_diff(goal).div_ceil(STEP_PARTS);
        Self(if goal < self.0 { self.0 - step } else { self.0 + step })
    }
}

/// The levels after one step. Each instance comes with its level and its metric: the free CPU of its board in thousandths of a
/// core, or its latency in microseconds. If one metric is missing, all instances are equal.
pub fn step(policy: Policy, instances: &[(Level, Option<u32>)]) -> Vec<Level> {
    let score = |metric: u32| match policy {
        Policy::Equal => None,
        Policy::Cpu => Some(u64::from(metric) + CPU_NOISE_MILLICORES),
        Policy::Latency => Some((1 << 48) / (u64::from(metric) + LATENCY_NOISE_US)),
    };
    let scores: Option<Vec<u64>> = instances.iter().map(|(_, it)| it.and_then(score)).collect();
    let Some(scores) = scores else { return vec![Level::default(); instances.len()] };
    let best = scores.iter().copied().max().unwrap_or(1);
    let goal = |score: u64| u32::try_from(score * u64::from(LEVEL_BEST) / best).unwrap_or(0);
    instances.iter().zip(scores).map(|((level, _), score)| level.towards(goal(score))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The weights after each of `steps` steps. The metrics may depend on the weights.
    fn run(
        policy: Policy,
        steps: usize,
        metrics: impl Fn([u32; 2]) -> [Option<u32>; 2],
    ) -> Vec<[u32; 2]> {
        let mut levels = vec![Level::default(); 2];
        let next = |_| {
            let [one, two] = metrics([levels[0].weight(), levels[1].weight()]);
            levels = step(policy, &[(levels[0], one), (levels[1], two)]);
            [levels[0].weight(), levels[1].weight()]
        };
        (0..steps).map(next).collect()
    }

    #[test]
    fn a_better_instance_gets_more_and_the_worst_one_still_gets_some() {
        let end = |policy, metrics: [u32; 2]| run(policy, 40, |_| metrics.map(Some))[39];
        assert_eq!(end(Policy::Cpu, [3750, 750]), [100, 33]);
        assert_eq!(end(Policy::Latency, [39_000, 9_000]), [33, 100]);
        assert_eq!(end(Policy::Cpu, [u32::MAX, 0]), [100, WEIGHT_MIN]);
        assert_eq!(end(Policy::Latency, [u32::MAX, 0]), [WEIGHT_MIN, 100]);
        assert_eq!(end(Policy::Equal, [u32::MAX, 0]), [100, 100]);
    }

    #[test]
    fn small_differences_one_odd_metric_and_missing_metrics_leave_the_weights_equal() {
        assert_eq!(run(Policy::Cpu, 40, |_| [Some(3900), Some(3100)])[39], [100, 100]);
        assert_eq!(run(Policy::Latency, 40, |_| [Some(100), Some(400)])[39], [100, 100]);
        assert_eq!(run(Policy::Cpu, 1, |_| [Some(64_000), Some(0)]), [[100, 100]]);
        let after = step(Policy::Cpu, &[(Level(200), Some(0)), (Level(1000), None)]);
        assert_eq!(after, [Level::default(); 2]);
    }

    #[test]
    fn weights_settle_although_the_clients_change_the_metrics() {
        // Clients need four cores. One board has four, and the other one has two.
        let free = |[one, two]: [u32; 2]| {
            let first = 4000 * one / (one + two);
            [Some(4000 - first), Some(2000_u32.saturating_sub(4000 - first))]
        };
        let weights = run(Policy::Cpu, 40, free);
        assert!(weights[39][1] < 60, "{weights:?}");
        assert!(weights[15..].iter().all(|it| it[1].abs_diff(weights[39][1]) <= 1), "{weights:?}");
    }
}
