use hedgerow_core::base::id::Incarnation;

use super::*;
use crate::seed::Purpose;

fn disk(seed: u64) -> Disk {
    let stream = |purpose| Stream::new(seed, purpose, 0, 0);
    let mut disk = Disk::new(stream(Purpose::Fsync), stream(Purpose::Torn));
    disk.recover(ME).unwrap();
    disk
}

const ME: NodeId = hedgerow_core::base::id::PublicKey([7; 32]);

fn upto(n: u64) -> Record {
    Record::Incarnations { upto: Incarnation(n) }
}

#[test]
fn acknowledged_records_survive_every_power_cut_and_the_journal_never_reads_as_damaged() {
    for seed in 0..300 {
        let mut disk = disk(seed);
        let mut rng = Stream::new(seed, Purpose::Faults, 0, 0);
        let (mut acknowledged, mut action) = (0, None);
        for n in 1..=rng.between(1, 40) {
            action = disk.append(OpId(n), upto(n)).unwrap().or(action);
            if let Some(Begun { turn, .. }) = action
                && rng.percent(60)
            {
                let (answered, next) = disk.done(turn).unwrap();
                acknowledged = answered.last().map_or(acknowledged, |(op, _)| op.0);
                action = next;
            }
        }
        disk.cut_power();
        let (durable, _) = disk.recover(ME).unwrap();
        assert!(durable.incarnation.0 >= acknowledged, "seed {seed}");
    }
}

#[test]
fn damage_before_a_safe_frame_is_always_noticed() {
    let mut damaged = 0;
    for seed in 0..300 {
        let mut disk = disk(seed);
        let count = Stream::new(seed, Purpose::Faults, 0, 0).between(1, 40);
        for n in 1..=count {
            let begun = disk.append(OpId(n), upto(n)).unwrap().unwrap();
            disk.done(begun.turn).unwrap();
        }
        let damage = if seed % 2 == 0 { Damage::Bit } else { Damage::Sector };
        if disk.damage(damage) {
            damaged += 1;
            assert!(disk.recover(ME).is_err(), "seed {seed}: {damage:?}");
        }
    }
    assert!(damaged > 250, "{damaged}");
}

#[test]
fn a_failing_disk_reports_errors_and_keeps_safe_records() {
    for failure in [Failure::Fsync, Failure::Full] {
        let mut disk = disk(1);
        let begun = disk.append(OpId(1), upto(1)).unwrap().unwrap();
        assert_eq!(disk.done(begun.turn).unwrap().0, [(OpId(1), Ok(()))]);
        disk.set_failure(Some(failure));
        let begun = disk.append(OpId(2), upto(2)).unwrap().unwrap();
        assert_eq!(disk.done(begun.turn).unwrap().0, [(OpId(2), Err(FAILED))]);
        assert!(disk.has_failed());
        disk.crash();
        assert_eq!(disk.recover(ME).unwrap_err(), CannotOpen::Fails);
        disk.set_failure(None);
        assert!(disk.recover(ME).unwrap().0.incarnation >= Incarnation(1));
    }
}

/// A journal with many records, where the fsync of the last one failed, and one more record of the next
/// process.
fn after_a_failed_fsync(open: impl Fn(&mut Disk)) -> Disk {
    let mut disk = disk(1);
    let begun = disk.append(OpId(1), upto(1)).unwrap().unwrap();
    disk.done(begun.turn).unwrap();
    disk.set_failure(Some(Failure::Fsync));
    let begun = (2..60).filter_map(|n| disk.append(OpId(n), upto(n)).unwrap()).last().unwrap();
    disk.done(begun.turn).unwrap();
    disk.crash();
    disk.set_failure(None);
    open(&mut disk);
    let begun = disk.append(OpId(60), upto(60)).unwrap().unwrap();
    assert_eq!(disk.done(begun.turn).unwrap().0, [(OpId(60), Ok(()))]);
    assert!(disk.cut_power() || disk.unwritten_sectors.is_empty());
    disk
}

#[test]
fn a_record_after_a_failed_fsync_survives_if_the_journal_was_written_again() {
    let mut disk = after_a_failed_fsync(|disk| drop(disk.recover(ME).unwrap()));
    assert_eq!(disk.recover(ME).unwrap().0.incarnation, Incarnation(60));
    // Without that, the journal has a hole, because the next fsync reports success.
    let mut disk = after_a_failed_fsync(|disk| disk.synced = disk.file.len());
    assert!(matches!(disk.recover(ME), Err(CannotOpen::Damaged(ScanError::Rot { .. }))));
}

#[test]
fn a_process_crash_loses_nothing_that_was_written() {
    let mut disk = disk(1);
    disk.append(OpId(1), upto(7)).unwrap();
    disk.crash();
    assert_eq!(disk.recover(ME).unwrap().0.incarnation, Incarnation(7));
}

#[test]
fn a_grown_journal_is_replaced_and_keeps_records_that_came_meanwhile() {
    let mut disk = disk(1);
    let mut next = None;
    for n in 1..3000 {
        next = disk.append(OpId(n), upto(n)).unwrap().or(next);
    }
    while let Some(begun) = next {
        if matches!(disk.action, Some(Action::Replace { .. })) {
            disk.append(OpId(9999), upto(9999)).unwrap();
        }
        next = disk.done(begun.turn).unwrap().1;
    }
    assert!(disk.file.len() < 200, "{} bytes", disk.file.len());
    assert_eq!(disk.recover(ME).unwrap().0.incarnation, Incarnation(9999));
}
