//! The limits for the disk, the memory and the temperature of this board, and for the age of its copies.
//!
//! A value that has exceeded its limit is a problem until it is clearly below that limit again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hedgerow_core::interface::views::FollowerView;

use super::{MeshProblem, duration_text};
use crate::telemetry::Readings;

const DISK_PERCENT: f64 = 90.0;
/// By default, a disk with more free space is not full, whatever its size.
const DISK_FREE_BYTES: f64 = 2.0 * GIB;
const MEMORY_PERCENT: f64 = 95.0;
/// A Raspberry Pi throttles at this temperature.
const TEMPERATURE: f64 = 80.0;
const COPY_AGE_SECONDS: f64 = 900.0;
/// By default, a peak of memory or temperature that is shorter is not a problem.
const PEAK_MAX: Duration = Duration::from_secs(300);
/// How far a value must fall below its limit: points of percent, or degrees.
const DISK_MARGIN: f64 = 2.0;
const MARGIN: f64 = 5.0;
const GIB: f64 = 1_073_741_824.0;

/// The table `[thresholds]` of a board.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Thresholds {
    /// The used part of the disk with the data folder, percent.
    pub disk: Threshold,
    /// The used part of the memory, percent.
    pub memory: Threshold,
    /// °C.
    pub temperature: Threshold,
    /// The seconds by which the newest copy of a service may be older than its `replicate.every`.
    pub copy_age: Threshold,
}

/// One limit.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
#[non_exhaustive]
pub enum Threshold {
    /// The limit that suits most boards.
    #[default]
    Default,
    /// No value is a problem.
    Off,
    /// This value and each higher one is a problem.
    At(f64),
}

/// The newest confirmed copy of an instance that runs on this board.
#[derive(Debug)]
pub(in crate::agent) struct LastCopy {
    pub(in crate::agent) service: String,
    pub(in crate::agent) instance: String,
    /// The time since the standby was last known to have the current state. So it stays small while nothing is written.
    pub(in crate::agent) age: Duration,
    pub(in crate::agent) every: Duration,
    /// The board with this copy. None: it is the standby.
    pub(in crate::agent) follower: Option<FollowerView>,
}

/// The limits, and the values that have exceeded them.
#[derive(Default, Debug)]
pub(in crate::agent) struct Gauges {
    limits: Thresholds,
    /// The values that are too high, by code and instance. The time is when the value stops counting as a short peak.
    high: BTreeMap<(&'static str, String), Instant>,
    /// Whether the board has had values before.
    has_measured: bool,
    /// The result of the last measurement. A problem of the board itself has no subject.
    pub(in crate::agent) problems: Vec<MeshProblem>,
}

impl Threshold {
    fn or(self, default: f64) -> Option<f64> {
        match self {
            Self::Default => Some(default),
            Self::Off => None,
            Self::At(limit) => Some(limit),
        }
    }
}

impl Gauges {
    pub(in crate::agent) fn set(&mut self, limits: Thresholds) {
        let old = std::mem::replace(&mut self.limits, limits);
        self.high.retain(|(code, _), _| match *code {
            "disk" => old.disk == limits.disk,
            "memory" => old.memory == limits.memory,
            "temperature" => old.temperature == limits.temperature,
            _ => old.copy_age == limits.copy_age,
        });
    }

    /// Compares the values with the limits. A value that is missing is not a problem.
    pub(in crate::agent) fn measure(
        &mut self,
        board: &Readings,
        copies: &[LastCopy],
        now: Instant,
    ) {
        let before = std::mem::take(&mut self.high);
        let Self { limits, high, problems, has_measured } = self;
        problems.clear();
        // A value that is high at the first measurement counts as lasting, so a restart does not clear its problem.
        let peak_end = if *has_measured { now + PEAK_MAX } else { now };
        *has_measured |= !board.values.is_empty();
        // Whether the value has been too high for longer than a peak. None: the value is not too high.
        let mut exceeded = |code, instance: &str, value: f64, limit: f64, margin: f64| {
            let key = (code, instance.to_owned());
            let end = before.get(&key).filter(|_| value > limit - margin).copied();
            let end = end.or((value >= limit).then_some(peak_end))?;
            high.insert(key, end);
            Some(now >= end)
        };
        let value = |metric: &str| board.values.get(metric).copied();
        let lasts = |limit, has_lasted: bool| limit != Threshold::Default || has_lasted;
        let mut add = |code, text: String, next: &str| {
            problems.push(MeshProblem::new(code, "", text).with_next(next.to_owned()));
        };
        if let Some((used, total)) = value("disk").zip(value("disk_total"))
            && let Some(limit) =
                limits.disk.or(DISK_PERCENT.max(100.0 - 100.0 * DISK_FREE_BYTES / total))
            && let margin = DISK_MARGIN.min((100.0 - limit) / 2.0)
            && exceeded("disk", "", 100.0 * used / total, limit, margin).is_some()
        {
            let (percent, free) = (100.0 * used / total, (total - used) / GIB);
            let text = format!(
                "its disk is {percent:.0} % full (threshold: {limit:.0} %); {free:.1} GiB are free"
            );
            add(
                "disk",
                text,
                "`hedgerow df` shows what fills it. `hedgerow prune` removes unused images and data",
            );
        }
        if let Some((used, total)) = value("memory").zip(value("memory_total"))
            && let Some(limit) = limits.memory.or(MEMORY_PERCENT)
            && let Some(has_lasted) = exceeded("memory", "", 100.0 * used / total, limit, MARGIN)
            && lasts(limits.memory, has_lasted)
        {
            let percent = 100.0 * used / total;
            let text = format!("{percent:.0} % of its memory is used (threshold: {limit:.0} %)");
            add("memory", text, "`hedgerow stats` shows which service uses it");
        }
        if let Some((degrees, limit)) = value("temperature").zip(limits.temperature.or(TEMPERATURE))
            && let Some(has_lasted) = exceeded("temperature", "", degrees, limit, MARGIN)
            && lasts(limits.temperature, has_lasted)
        {
            let text = format!("its temperature is {degrees:.0} °C (threshold: {limit:.0} °C)");
            add("temperature", text, "check its cooling");
        }
        let Some(limit) = limits.copy_age.or(COPY_AGE_SECONDS) else { return };
        for copy in copies {
            let late = copy.age.saturating_sub(copy.every).as_secs_f64();
            if exceeded(copy.code(), &copy.instance, late, limit, limit / 2.0).is_some() {
                problems.push(copy.problem(limit as u64));
            }
        }
    }
}

impl LastCopy {
    fn code(&self) -> &'static str {
        if self.follower.is_some() { "follower-behind" } else { "copy-old" }
    }

    fn problem(&self, limit_seconds: u64) -> MeshProblem {
        // Other boards receive a changed text only every few minutes, so it names the threshold and not the age.
        let limit = duration_text(limit_seconds);
        let text = match &self.follower {
            None => format!("its newest copy has become more than {limit} old"),
            Some(FollowerView { board, lag_ms: Some(_), .. }) => {
                format!("its follower {board} has fallen more than {limit} behind")
            }
            Some(FollowerView { board, .. }) => {
                format!("its follower {board} has confirmed no complete copy for more than {limit}")
            }
        };
        let next = match &self.follower {
            None => format!("`hedgerow why {}`", self.instance),
            Some(follower) => format!("check the network and the disk of {}", follower.board),
        };
        let problem = MeshProblem::new(self.code(), &self.service, text).with_next(next);
        MeshProblem { instances: vec![self.instance.clone()], ..problem }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(gauges: &mut Gauges, values: &[(&str, f64)], now: Instant) -> Vec<String> {
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        gauges.measure(&Readings { values, ..Readings::default() }, &[], now);
        gauges.problems.iter().map(|it| it.code.clone()).collect()
    }

    #[test]
    fn a_value_must_fall_clearly_below_its_limit() {
        let mut gauges = Gauges::default();
        gauges.set(Thresholds { temperature: Threshold::At(70.0), ..Thresholds::default() });
        let is_hot = |it| !codes(&mut gauges, &[("temperature", it)], Instant::now()).is_empty();
        let seen = [69.0, 70.0, 66.0, 65.0, 69.0].map(is_hot);
        assert_eq!(seen, [false, true, true, false, false]);
    }

    #[test]
    fn the_defaults_allow_a_peak_and_a_large_disk_with_free_space() {
        let (mut gauges, now) = (Gauges::default(), Instant::now());
        let busy = |disk: f64| {
            let of_disk = [("disk", 0.95 * disk * GIB), ("disk_total", disk * GIB)];
            [[("memory", 99.0), ("memory_total", 100.0)], of_disk].concat()
        };
        assert_eq!(codes(&mut Gauges::default(), &busy(500.0), now), ["memory"], "after a restart");
        codes(&mut gauges, &[("memory", 1.0)], now);
        assert_eq!(codes(&mut gauges, &busy(500.0), now), [""; 0]);
        gauges.set(Thresholds { temperature: Threshold::Off, ..Thresholds::default() });
        assert_eq!(codes(&mut gauges, &busy(16.0), now + PEAK_MAX), ["disk", "memory"]);
    }

    #[test]
    fn a_copy_is_old_only_beyond_its_own_interval() {
        let mut gauges = Gauges::default();
        let copy = |name: &str, every| LastCopy {
            service: name.to_owned(),
            instance: name.to_owned(),
            age: Duration::from_secs(3000),
            every: Duration::from_secs(every),
            follower: None,
        };
        gauges.measure(&Readings::default(), &[copy("db", 1), copy("wiki", 3600)], Instant::now());
        assert_eq!(gauges.problems.iter().map(|it| &*it.subject).collect::<Vec<_>>(), ["db"]);
    }
}
