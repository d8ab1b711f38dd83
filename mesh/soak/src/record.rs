//! What a run has seen, and the rules that judge it. Times are seconds since the first write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use crate::clients::Client;
use crate::nemesis::Fault;
use crate::resources::{RESOURCES, Usage};

/// A shorter time between two acknowledgements is no outage.
pub(crate) const OUTAGE_MIN: f64 = 3.0;
/// The time in which Linux writes data to a card without an fsync.
const WRITEBACK: f64 = 40.0;
/// The longest time from a write until its acknowledgement, while no board has a fault.
const ACKNOWLEDGEMENT_DELAY: f64 = 3.0;

pub(crate) struct Record {
    pub(crate) start: Instant,
    /// When the clients were stopped.
    pub(crate) end: f64,
    pub(crate) rounds: Vec<Round>,
    pub(crate) restores: Vec<Restore>,
    pub(crate) writes: BTreeMap<Client, Vec<Write>>,
    pub(crate) lost: BTreeMap<Client, BTreeSet<String>>,
    pub(crate) samples: Vec<Sample>,
    pub(crate) notes: Vec<(f64, String)>,
    pub(crate) failures: Vec<String>,
}

/// One fault, and the recovery from it.
pub(crate) struct Round {
    pub(crate) fault: Fault,
    pub(crate) target: String,
    pub(crate) start: f64,
    pub(crate) healed: Option<f64>,
    pub(crate) protected: Option<f64>,
}

/// A restore, which must remove the writes after its target, and keep all others.
pub(crate) struct Restore {
    pub(crate) service: &'static str,
    /// The service has gone back to a moment within this period.
    pub(crate) target: Range<f64>,
    pub(crate) command: Range<f64>,
    /// The writes that it could have removed, but that a later read has found. They must stay.
    kept: BTreeSet<(Client, String)>,
}

impl Restore {
    pub(crate) fn new(service: &'static str, target: Range<f64>, command: Range<f64>) -> Self {
        Self { service, target, command, kept: BTreeSet::new() }
    }

    fn may_remove(&self, client: Client, write: &Write) -> bool {
        (self.target.start..self.command.end).contains(&write.at)
            && !self.kept.contains(&(client, write.key.clone()))
    }

    fn must_remove(&self, write: &Write) -> bool {
        (self.target.end + ACKNOWLEDGEMENT_DELAY..self.command.start).contains(&write.at)
    }
}

/// An acknowledged write.
#[derive(Clone)]
pub(crate) struct Write {
    pub(crate) at: f64,
    pub(crate) key: String,
}

pub(crate) struct Sample {
    pub(crate) at: f64,
    /// None for a board without power.
    pub(crate) boards: Vec<Option<Usage>>,
    pub(crate) protected: usize,
}

impl Record {
    pub(crate) fn new() -> Self {
        Self {
            start: Instant::now(),
            end: 0.0,
            rounds: Vec::new(),
            restores: Vec::new(),
            writes: BTreeMap::new(),
            lost: BTreeMap::new(),
            samples: Vec::new(),
            notes: Vec::new(),
            failures: Vec::new(),
        }
    }

    pub(crate) fn now(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    pub(crate) fn note(&mut self, text: String) {
        eprintln!("{:7.1} {text}", self.now());
        self.notes.push((self.now(), text));
    }

    pub(crate) fn fail(&mut self, text: String) {
        if !self.failures.contains(&text) {
            self.note(format!("FAILED: {text}"));
            self.failures.push(text);
        }
    }

    pub(crate) fn add_write(&mut self, client: Client, write: Write) {
        let last = self.writes.get(&client).and_then(|all| all.last());
        // Prometheus names the same sample until it has a new one.
        if last.is_some_and(|it| it.key == write.key) {
            return;
        }
        let gap = write.at - last.map_or(0.0, |it| it.at);
        if gap > OUTAGE_MIN {
            self.note(format!("{client:?}: no acknowledgement for {gap:.1} s"));
        }
        self.writes.entry(client).or_default().push(write);
    }

    /// Compares the writes with the keys that a read has found. The read began at `read_at`.
    pub(crate) fn compare(&mut self, client: Client, read_at: f64, found: &BTreeSet<String>) {
        let mut lost = self.writes[&client].clone();
        let mut has_undone_write = false;
        for restore in self.restores.iter_mut().filter(|it| it.service == client.service()) {
            for write in lost.iter().filter(|write| found.contains(&write.key)) {
                has_undone_write |= restore.must_remove(write);
                if restore.may_remove(client, write) {
                    restore.kept.insert((client, write.key.clone()));
                }
            }
            lost.retain(|write| !restore.may_remove(client, write));
        }
        if has_undone_write {
            self.fail(format!("{client:?} finds a write that a restore should have removed"));
        }

        let known = self.lost.entry(client).or_default();
        lost.retain(|it| {
            it.at < read_at && !found.contains(&it.key) && known.insert(it.key.clone())
        });
        // Prometheus calls no fsync for a sample, so it promises nothing for the time before a crash.
        lost.retain(|it| client != Client::Prometheus || !self.is_near_crash(it.at));
        if let Some(Write { at, key }) = lost.first() {
            self.fail(format!(
                "{client:?} has lost {} writes, first {key} of {at:.1} s",
                lost.len()
            ));
        }
    }

    fn is_near_crash(&self, at: f64) -> bool {
        let mut crashes = self.rounds.iter().filter(|it| !it.fault.is_planned());
        crashes.any(|it| (it.start - WRITEBACK..it.healed.unwrap_or(f64::MAX)).contains(&at))
    }

    /// The end and the length of each outage.
    pub(crate) fn outages(&self, client: Client) -> Vec<(f64, f64)> {
        let times = self.writes.get(&client).into_iter().flatten().map(|it| it.at);
        let times = Vec::from_iter([0.0].into_iter().chain(times).chain([self.end]));
        times.windows(2).map(|it| (it[1], it[1] - it[0])).filter(|it| it.1 > OUTAGE_MIN).collect()
    }

    /// The resources whose median, summed over the boards, grows by a tenth from each quarter of the run to the next.
    pub(crate) fn growing(&self) -> Vec<&'static str> {
        let grows = |index: &usize| {
            let sum = |it: &Sample| it.boards.iter().map(|it| Some((*it)?[*index])).sum();
            let mut sums: Vec<f64> = self.samples.iter().filter_map(sum).collect();
            let length = sums.len() / 4;
            let medians = Vec::from_iter(sums.chunks_exact_mut(length.max(1)).map(|quarter| {
                quarter.sort_by(f64::total_cmp);
                quarter[length / 2]
            }));
            length > 0 && medians.windows(2).all(|it| it[1] > it[0] * 1.1)
        };
        (0..RESOURCES.len()).filter(grows).map(|index| RESOURCES[index].0).collect()
    }
}

/// Whether a run has written a heartbeat after a later run has begun.
pub(crate) fn runs_overlap(heartbeats: &str) -> bool {
    let mut runs = Vec::from_iter(heartbeats.lines());
    runs.dedup();
    BTreeSet::from_iter(&runs).len() < runs.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_continues_beside_its_successor_is_found() {
        assert!(!runs_overlap("a\na\nb\nb\nc\n"));
        assert!(runs_overlap("a\na\nb\na\nb\n"));
    }

    #[test]
    fn only_prometheus_may_lose_a_write_and_only_near_a_crash() {
        for (client, fault, at, failures) in [
            (Client::Postgres, Fault::PowerCut, 99.0, 1),
            (Client::Prometheus, Fault::PowerCut, 99.0, 0),
            (Client::Prometheus, Fault::PowerCut, 9.0, 1),
            (Client::Prometheus, Fault::Reboot, 99.0, 1),
        ] {
            let (mut record, target) = (Record::new(), String::new());
            record.rounds.push(Round {
                fault,
                target,
                start: 100.0,
                healed: None,
                protected: None,
            });
            record.add_write(client, Write { at, key: "1".into() });
            record.compare(client, 200.0, &["1".into()].into());
            assert!(record.failures.is_empty());
            record.compare(client, 200.0, &["2".into()].into());
            assert_eq!(record.failures.len(), failures, "{client:?} {fault:?} {at}");
        }
    }

    #[test]
    fn a_restore_removes_exactly_the_later_writes_of_its_service() {
        for (client, at, is_found, failures) in [
            (Client::Postgres, 80.0, true, 0),
            (Client::Postgres, 80.0, false, 1),
            (Client::Postgres, 98.0, true, 1),
            (Client::Postgres, 98.0, false, 0),
            (Client::Postgres, 111.0, false, 1),
            (Client::Etcd, 98.0, false, 1),
        ] {
            let mut record = Record::new();
            record.restores.push(Restore::new("postgres", 89.0..91.0, 100.0..110.0));
            record.add_write(client, Write { at, key: "1".into() });
            record.compare(client, 200.0, &[if is_found { "1" } else { "2" }.into()].into());
            assert_eq!(record.failures.len(), failures, "{client:?} {at} {is_found}");
        }
    }

    #[test]
    fn a_write_that_has_survived_a_restore_must_stay() {
        let mut record = Record::new();
        record.restores.push(Restore::new("postgres", 89.0..91.0, 100.0..110.0));
        record.add_write(Client::Postgres, Write { at: 109.0, key: "1".into() });

        record.compare(Client::Postgres, 120.0, &["1".into()].into());
        assert!(record.failures.is_empty());
        record.compare(Client::Postgres, 200.0, &BTreeSet::new());
        assert_eq!(record.failures.len(), 1);
    }

    #[test]
    fn a_slow_leak_is_found_but_no_peak() {
        let mut record = Record::new();
        record.samples.extend((0..300).map(f64::from).map(|at| {
            let usage = [100.0 + at, if at == 250.0 { 900.0 } else { 100.0 }, 1.0, 1.0, 1.0];
            Sample { at, boards: vec![Some(usage)], protected: 0 }
        }));
        assert_eq!(record.growing(), [RESOURCES[0].0]);
    }
}
