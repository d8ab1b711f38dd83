use super::*;
use crate::parts::call_context::samples::board;

/// A board whose driver leaves out unchanged samples.
#[derive(Default)]
struct Fixture {
    assessment: Assessment,
    now: Time,
}

impl Fixture {
    /// The verdict after the sample has held for that long.
    fn after(&mut self, seconds: u64, sample: HealthSample) -> Health {
        let mut health = self.assessment.judge(self.now, Some(sample));
        self.now = Time(self.now.0 + seconds * 1_000_000_000);
        while let Some(at) = self.assessment.due().filter(|at| *at <= self.now) {
            health = self.assessment.judge(at, None);
        }
        health
    }
}

fn card(change: impl FnOnce(&mut DiskSample)) -> HealthSample {
    let mut disk =
        DiskSample { free_bytes: 1 << 30, total_bytes: 8 << 30, ..DiskSample::new("card", true) };
    change(&mut disk);
    HealthSample::new(vec![disk], 0)
}

fn healthy() -> HealthSample {
    card(|_| ())
}

#[test]
fn only_a_disk_that_cannot_write_is_a_fault() {
    use HealthFault::{Errors, Full, ReadOnly, Stalled};
    for (sample, expected) in [
        (card(|it| it.stalled_for = Duration::from_secs(9)), None),
        (card(|it| it.stalled_for = Duration::from_secs(10)), Some(Stalled)),
        (card(|it| (it.is_read_only, it.writes_fail) = (true, true)), Some(ReadOnly)),
        (card(|it| it.writes_fail = true), Some(Errors)),
        (card(|it| (it.writes_fail, it.is_essential) = (true, false)), None),
        (card(|it| it.errors = 3), None),
        (card(|it| it.free_bytes = 4096), Some(Full)),
        (card(|it| it.free_bytes = 9 << 20), None),
        (card(|it| (it.free_bytes, it.writes_fail) = (9 << 20, true)), Some(Full)),
        (card(|it| (it.free_bytes, it.total_bytes) = (300 << 10, 512 << 10)), None),
        (card(|it| (it.free_bytes, it.total_bytes) = (0, 0)), None),
    ] {
        let sickness = Fixture::default().after(0, sample.clone()).sickness;
        assert_eq!(sickness.map(|it| it.fault), expected, "{sample:?}");
    }
}

#[test]
fn memory_pressure_must_be_severe_and_last() {
    let mut it = Fixture::default();
    for (seconds, permille, is_sick) in
        [(100, 950, false), (1200, 400, false), (100, 950, false), (20, 950, true)]
    {
        let health = it.after(seconds, HealthSample::new(Vec::new(), permille));
        assert_eq!(health.sickness.is_some(), is_sick, "{seconds} s at {permille}");
    }
}

#[test]
fn each_relapse_makes_the_recovery_longer_until_a_day_has_passed() {
    let mut it = Fixture::default();
    for (pause, recovery) in [(0, 60), (5, 240), (5, 960), (86_400, 60)] {
        it.after(pause, healthy());
        // A fault during the recovery only restarts it.
        for _ in 0..2 {
            assert!(!it.after(5, card(|it| it.free_bytes = 0)).sickness.unwrap().is_recovering);
            assert!(it.after(recovery - 1, healthy()).sickness.unwrap().is_recovering);
        }
        assert_eq!(it.after(1, healthy()), Health::default());
        assert_eq!(it.assessment.due(), None);
    }
}

#[test]
fn a_slow_or_faulty_disk_is_reported_and_a_busy_one_is_not() {
    let mut it = Fixture::default();
    let latency = |ms| card(|it| it.latency = Duration::from_millis(ms));
    for (seconds, sample, expected) in [
        (1200, latency(300), None),
        (30, latency(900), None),
        (40, latency(900), Some(Warning::Slow)),
        (300, healthy(), Some(Warning::Slow)),
        (301, healthy(), None),
        (3600, card(|it| it.errors = 1), Some(Warning::Errors)),
        (83_000, card(|it| it.errors = 1), None),
    ] {
        let warning = expected.map(|it| (it, DiskName::capped("card")));
        assert_eq!(it.after(seconds, sample), Health { sickness: None, warning });
    }
}

#[test]
fn a_disk_that_is_much_slower_than_before_is_reported() {
    for (seconds_before, before_ms, now_ms, is_reported) in [
        (900, 2, 20, true),
        (900, 8, 39, true),
        (900, 20, 40, false),
        (900, 1, 10, false),
        (30, 2, 20, false),
    ] {
        let mut it = Fixture::default();
        let mut health = Health::default();
        for second in 0..seconds_before + 70 {
            let ms = if second < seconds_before { before_ms } else { now_ms };
            health = it.assessment.judge(
                Time(second * 1_000_000_000),
                Some(card(|it| it.latency = Duration::from_millis(ms))),
            );
        }
        assert_eq!(health.warning.is_some(), is_reported, "{before_ms} ms, then {now_ms} ms");
    }
}

#[test]
fn the_largest_verdict_fits_into_a_record() {
    let sample = card(|it| (it.name, it.errors, it.writes_fail) = ("x".repeat(999), 1, true));
    let health = Fixture::default().after(0, sample);
    let mut record = board(1, |_| ()).record().clone();
    record.set_health(&health);
    assert_eq!(record.health(), health);
    record.set_health(&Health::default());
    assert!(record.extensions.is_empty());
}

#[test]
fn a_further_disk_may_wake_up_and_its_fault_concerns_only_its_instances() {
    let mut board = Fixture::default();
    for (seconds, expected) in [(15, None), (30, Some(HealthFault::Stalled))] {
        let health = board.after(
            0,
            card(|it| {
                (it.is_essential, it.instances) = (false, vec!["films".to_owned()]);
                it.stalled_for = Duration::from_secs(seconds);
            }),
        );
        assert_eq!(health.sickness, None);
        assert_eq!(board.assessment.of_instances()["films"].fault, expected);
    }
}
