//! The points of a chart, in a form in which those of several boards can be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cell, FINE, FINE_KEPT, MINUTE};
use crate::telemetry::report::keep;
use crate::telemetry::traffic::{BUCKETS, PERCENTILES, bucket_of, percentile};
use crate::telemetry::{AGES, METRICS_MAX, VALUE_MAX, is_metric};

/// The longest window: seven days.
pub(crate) const SECONDS_MAX: u64 = 7 * 86_400;
/// The maximum number of points of one metric.
const POINTS_MAX: u64 = 360;

/// The times of the points. `start` is a multiple of `step`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Window {
    /// Unix seconds.
    pub(crate) start: u64,
    /// Seconds.
    pub(crate) step: u64,
    count: u16,
}

/// By metric, and by the number of the point.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Points(BTreeMap<String, BTreeMap<u16, Point>>);

/// The first and the last second of the step in which something was measured, the sum of all measured seconds, and the integral of
/// the value over them.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
struct Point(u16, u16, u32, f64);

impl Window {
    /// The last `seconds` up to the unix second `now`. The last point holds `now`.
    pub(crate) fn before(now: u64, seconds: u64) -> Self {
        let seconds = seconds.clamp(1, SECONDS_MAX);
        let step = match seconds {
            ..=FINE_KEPT => FINE,
            _ => seconds.div_ceil(POINTS_MAX).next_multiple_of(MINUTE),
        };
        let count = seconds.div_ceil(step);
        let start = now.next_multiple_of(step).saturating_sub(count * step);
        Self { start, step, count: count as u16 }
    }

    pub(super) fn end(self) -> u64 {
        self.start + self.step * u64::from(self.count)
    }
}

impl Points {
    pub(super) fn add_cell(&mut self, window: Window, metric: &str, cell: Cell) {
        let cell =
            Cell { from: cell.from.max(window.start), to: cell.to.min(window.end()), ..cell };
        for part in cell.split(window.step) {
            let (number, from) =
                ((part.from - window.start) / window.step, part.from % window.step);
            let (seconds, mean) = (part.seconds(), f64::from(part.mean));
            let point =
                Point(from as u16, (from + seconds) as u16, seconds as u32, mean * seconds as f64);
            self.add_point(metric, number as u16, point);
        }
    }

    /// After its clock was set back, a board has recorded some seconds twice. They must not count as two replicas.
    pub(super) fn without_overlaps(mut self) -> Self {
        for point in self.0.values_mut().flat_map(BTreeMap::values_mut) {
            let covered = point.covered();
            (point.2, point.3) = (covered, point.3 * f64::from(covered) / f64::from(point.2));
        }
        self
    }

    /// Adds the points of a board, except invalid ones.
    pub(crate) fn add(&mut self, window: Window, mut other: Self) {
        keep(&mut other.0, METRICS_MAX, |metric, _| is_metric(metric));
        for (metric, points) in other.0 {
            if self.0.len() >= METRICS_MAX && !self.0.contains_key(&metric) {
                continue;
            }
            for (number, point @ Point(from, to, seconds, integral)) in points {
                let fits = from < to && u64::from(to) <= window.step && number < window.count;
                if fits
                    && (1..=u32::from(to - from)).contains(&seconds)
                    && integral.abs() <= VALUE_MAX
                {
                    self.add_point(&metric, number, point);
                }
            }
        }
    }

    /// The values of each metric, with percentiles in place of buckets.
    pub(crate) fn series(&self, window: Window) -> BTreeMap<String, Vec<Option<f64>>> {
        let mut histograms = vec![[0.0; BUCKETS]; window.count.into()];
        let mut all = BTreeMap::new();
        for (metric, points) in &self.0 {
            if let Some(bucket) = bucket_of(metric) {
                points.iter().for_each(|(at, it)| histograms[usize::from(*at)][bucket] = it.3);
                continue;
            }
            let seconds =
                |it: &Point| if AGES.contains(&metric.as_str()) { it.2 } else { it.covered() };
            // The disk keeps seven digits, and more would only lengthen the answer.
            let value = |it: &Point| rounded(it.3 / f64::from(seconds(it)));
            all.insert(
                metric.clone(),
                (0..window.count).map(|at| points.get(&at).map(value)).collect(),
            );
        }
        if all.contains_key("requests") {
            for (metric, share) in PERCENTILES {
                let values = histograms.iter().map(|it| percentile(it, share).map(rounded));
                all.insert(metric.to_owned(), values.collect());
            }
        }
        all
    }

    fn add_point(&mut self, metric: &str, number: u16, new: Point) {
        if !self.0.contains_key(metric) {
            self.0.insert(metric.to_owned(), BTreeMap::new());
        }
        let points = self.0.get_mut(metric).expect("it was just inserted");
        let add = |it: &mut Point| {
            *it = Point(it.0.min(new.0), it.1.max(new.1), it.2 + new.2, it.3 + new.3);
        };
        points.entry(number).and_modify(add).or_insert(new);
    }
}

impl Point {
    /// The seconds in which at least one board has measured. Boards that measured at the same time share them.
    fn covered(self) -> u32 {
        self.2.min((self.1 - self.0).into())
    }
}

fn rounded(value: f64) -> f64 {
    format!("{value:.6e}").parse().unwrap_or(value)
}
