//! Judges the samples of this board: whether it is sick, and for how long. See docs/design/health.md.
//!
//! The verdict depends only on the samples and their times. All limits are in this file.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::machine::Time;
use crate::interface::health::{DiskSample, HealthFault, HealthSample};
use crate::state::holdings::DiskCondition;
use crate::trust::health::{DiskName, Health, Sickness, Warning};

/// Healthy SD cards pause for some seconds while they erase blocks.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A further disk may sleep. Hard disks need up to 15 s to spin up, and their enclosures some more.
const FURTHER_STALL_MAX: Duration = Duration::from_secs(30);
/// With less space, the next writes fail. Images, uploads and copies stop far earlier, at their own reserves.
const FULL_BYTES: u64 = 1 << 20;
/// With less space, a failed write counts as a lack of space: one large write may not fit.
const NEARLY_FULL_BYTES: u64 = 64 << 20;
const MEMORY_STALL_PERMILLE: u16 = 600;
/// The OOM killer ends a leak earlier.
const MEMORY_STALL_MAX: Duration = Duration::from_secs(120);
/// A fault lasts this much longer than its cause, so a flapping disk does not flood the mesh with records.
const FAULT_HOLD: Duration = Duration::from_secs(3);
/// The recovery time after a first fault. Each relapse multiplies it by four.
const RECOVERY_MIN: Duration = Duration::from_secs(60);
const RELAPSES_MAX: u8 = 4;
/// How long a sickness makes the next one a relapse, and how long an I/O error is reported.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);
/// A disk is slow while it needs this long for one request, or pauses for `SLOW_PAUSE`.
const SLOW_LATENCY: Duration = Duration::from_millis(500);
const SLOW_PAUSE: Duration = Duration::from_secs(2);
/// A disk is also slow while it needs this many times its mean latency, and at least `WORN_LATENCY_MIN`.
const WORN_FACTOR: u32 = 3;
const WORN_LATENCY_MIN: Duration = Duration::from_millis(20);
/// The mean latency covers about this many samples: a week of use.
const MEAN_SAMPLES_MAX: u32 = 7 * 24 * 3600;
/// A disk is reported when its slow time adds up to this. Other time is subtracted, divided by `SLOW_DECAY`.
const SLOW_TIME_MAX: Duration = Duration::from_secs(60);
const SLOW_DECAY: u32 = 10;
/// How often the last sample is judged again while time alone can change the verdict.
const INTERVAL: Duration = Duration::from_secs(1);

/// The last sample, and what earlier samples have shown.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    sample: HealthSample,
    judged_at: Time,
    disks: BTreeMap<String, DiskHistory>,
    lacks_memory_since: Option<Time>,
    /// The last sickness, and when its fault was last seen.
    last: Option<(Sickness, Time)>,
}

#[derive(Debug, Default)]
struct DiskHistory {
    errors: u64,
    slow_time: Duration,
    /// The sum and the number of the latencies that make up the mean.
    latency_sum: Duration,
    latency_count: u32,
    /// The present warnings, and when each ends.
    warnings: BTreeMap<Warning, Time>,
}

impl Assessment {
    /// The verdict at this time. Without a new sample, the last one holds.
    pub(crate) fn judge(&mut self, now: Time, sample: Option<HealthSample>) -> Health {
        // Nothing is known about a time in which the agent did not run.
        let elapsed = now.since(self.judged_at).min(INTERVAL * 2);
        self.judged_at = now;
        if let Some(sample) = sample {
            self.disks.retain(|name, _| sample.disks.iter().any(|it| it.name == *name));
            self.sample = sample;
        }
        for disk in &self.sample.disks {
            self.disks.entry(disk.name.clone()).or_default().observe(disk, now, elapsed);
        }
        let lacks_memory = self.sample.memory_stall_permille >= MEMORY_STALL_PERMILLE;
        self.lacks_memory_since = lacks_memory.then(|| self.lacks_memory_since.unwrap_or(now));
        if let Some((fault, disk)) = self.fault() {
            self.record_fault(fault, disk);
        }
        let warnings =
            self.disks.iter().filter_map(|(name, it)| Some((*it.warnings.keys().next()?, name)));
        let warning = warnings.min().map(|(warning, name)| (warning, DiskName::capped(name)));
        Health { sickness: self.sickness(), warning }
    }

    /// An earlier process of this board was sick when it ended. The recovery time begins again.
    pub(crate) fn resume(&mut self, now: Time, earlier: Sickness) {
        match &mut self.last {
            Some((last, _)) => last.relapses = last.relapses.max(earlier.relapses),
            None => self.last = Some((Sickness { is_recovering: true, ..earlier }, now)),
        }
    }

    /// When to call `judge` without a sample. A healthy board needs no timer.
    pub(crate) fn due(&self) -> Option<Time> {
        let is_notable = |it: &DiskHistory| !it.warnings.is_empty() || !it.slow_time.is_zero();
        let may_change = self.sickness().is_some()
            || self.lacks_memory_since.is_some()
            || self.sample.disks.iter().any(is_slow)
            || self.disks.values().any(is_notable);
        may_change.then(|| self.judged_at + INTERVAL)
    }

    /// The condition of each instance whose data is on a disk that is not essential, unless that disk is well.
    pub(crate) fn of_instances(&self) -> BTreeMap<String, DiskCondition> {
        let mut all = BTreeMap::new();
        for disk in self.sample.disks.iter().filter(|it| !it.is_essential) {
            let condition =
                DiskCondition { fault: disk_fault(disk), stalled_for: disk.stalled_for };
            if condition != DiskCondition::default() {
                all.extend(disk.instances.iter().map(|name| (name.clone(), condition)));
            }
        }
        all
    }

    fn fault(&self) -> Option<(HealthFault, DiskName)> {
        let essential = self.sample.disks.iter().filter(|it| it.is_essential);
        let of_disks = essential.filter_map(|it| Some((disk_fault(it)?, it.name.as_str())));
        let lasts = |since: &Time| self.judged_at.since(*since) >= MEMORY_STALL_MAX;
        let of_memory = self.lacks_memory_since.filter(lasts).map(|_| (HealthFault::Memory, ""));
        of_disks.chain(of_memory).min().map(|(fault, name)| (fault, DiskName::capped(name)))
    }

    fn record_fault(&mut self, fault: HealthFault, disk: DiskName) {
        let now = self.judged_at;
        let new = |relapses| Sickness { fault, disk, is_recovering: false, relapses };
        let sickness = match (self.sickness(), &self.last) {
            // A dying disk shows one symptom after the other. Each change would use up a reserved incarnation.
            (Some(it), _)
                if !it.is_recovering && it.fault <= fault && fault < HealthFault::Full =>
            {
                it
            }
            (Some(it), _) => new(it.relapses),
            (None, Some((last, at))) if now.since(*at) < REMEMBERED_FOR => {
                new(last.relapses.saturating_add(1))
            }
            (None, _) => new(0),
        };
        self.last = Some((sickness, now));
    }

    fn sickness(&self) -> Option<Sickness> {
        let (last, seen_at) = self.last.as_ref()?;
        let healthy_for = self.judged_at.since(*seen_at);
        let is_recovering = last.is_recovering || healthy_for >= FAULT_HOLD;
        let is_sick = healthy_for < recovery_time(last);
        is_sick.then(|| Sickness { is_recovering, ..last.clone() })
    }
}

impl DiskHistory {
    /// Returns whether the latency is far above the mean. Slow samples count for the mean too, so the fast reads of a
    /// boot do not become the standard for all later writes.
    fn observe_latency(&mut self, latency: Duration) -> bool {
        if latency.is_zero() {
            return false;
        }
        if self.latency_count == MEAN_SAMPLES_MAX {
            self.latency_sum /= 2;
            self.latency_count /= 2;
        }
        self.latency_sum += latency.min(SLOW_LATENCY);
        self.latency_count += 1;
        latency >= WORN_LATENCY_MIN.max(self.latency_sum / self.latency_count * WORN_FACTOR)
    }

    fn observe(&mut self, disk: &DiskSample, now: Time, elapsed: Duration) {
        self.warnings.retain(|_, until| now < *until);
        if disk.errors > core::mem::replace(&mut self.errors, disk.errors) {
            self.warnings.insert(Warning::Errors, now + REMEMBERED_FOR);
        }
        let is_worn = self.observe_latency(disk.latency);
        self.slow_time = match is_worn || is_slow(disk) {
            true => (self.slow_time + elapsed).min(SLOW_TIME_MAX),
            false => self.slow_time.saturating_sub(elapsed / SLOW_DECAY),
        };
        if self.slow_time == SLOW_TIME_MAX {
            self.warnings.insert(Warning::Slow, now + SLOW_TIME_MAX * SLOW_DECAY);
        }
        // A disk with media or backups may be read-only on purpose.
        let is_intended = disk.is_read_only && disk.instances.is_empty();
        if let Some(fault) = disk_fault(disk).filter(|_| !disk.is_essential && !is_intended) {
            self.warnings.insert(Warning::Fault(fault), now + FAULT_HOLD);
        }
    }
}

/// How long a board must be without a fault before it gets work again (rule `recover-before-work`).
pub(crate) fn recovery_time(sickness: &Sickness) -> Duration {
    RECOVERY_MIN * 4_u32.pow(u32::from(sickness.relapses.min(RELAPSES_MAX)))
}

fn disk_fault(disk: &DiskSample) -> Option<HealthFault> {
    // On a tiny disk, the limits are parts of its size.
    let needed_bytes = match disk.writes_fail {
        true => NEARLY_FULL_BYTES.min(disk.total_bytes / 8),
        false => FULL_BYTES.min(disk.total_bytes / 64),
    };
    if disk.stalled_for >= stall_max(disk) {
        Some(HealthFault::Stalled)
    } else if disk.is_read_only {
        Some(HealthFault::ReadOnly)
    } else if disk.free_bytes < needed_bytes {
        Some(HealthFault::Full)
    } else {
        disk.writes_fail.then_some(HealthFault::Errors)
    }
}

fn stall_max(disk: &DiskSample) -> Duration {
    if disk.is_essential { STALL_MAX } else { FURTHER_STALL_MAX }
}

/// A longer pause is a fault, and is reported as one.
fn is_slow(disk: &DiskSample) -> bool {
    disk.stalled_for < stall_max(disk)
        && (disk.latency >= SLOW_LATENCY || disk.stalled_for >= SLOW_PAUSE)
}

#[cfg(test)]
mod tests;
