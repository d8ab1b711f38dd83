//! The model of an installation with A/B slots, and the safety rules. The model survives each power loss, and never
//! reads the journal.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_replication::vfs::Vfs;
use hedgerow_updates::{Installed, Step, Task, read_content};

use crate::Publisher;

/// The two slots of the package on one board.
#[derive(Default, Debug)]
pub struct Slots {
    /// The committed version, or 0.
    pub committed: u64,
    /// The versions that fail their health check here.
    pub unhealthy: BTreeSet<u64>,
    /// Each step that has begun: its time in milliseconds, and its version.
    pub history: Vec<(u64, u64, Step)>,
    /// The versions for which this board would have given an order, since no other board was ahead.
    pub orders: Vec<u64>,
    /// The version in each slot. A slot is missing while it is written.
    versions: BTreeMap<char, u64>,
    current: Option<char>,
    healthy: u64,
}

impl Slots {
    /// The version that runs, or 0.
    pub fn running(&self) -> u64 {
        self.current.map_or(0, |slot| self.versions[&slot])
    }

    /// When this step of this version began for the first time.
    pub fn began_ms(&self, version: u64, step: Step) -> Option<u64> {
        self.history.iter().find(|it| (it.1, it.2) == (version, step)).map(|it| it.0)
    }

    pub(crate) fn begin(&mut self, now_ms: u64, task: &Task, publisher: &Publisher) {
        let Installed { release, slot } = &task.new;
        self.history.push((now_ms, release.version, task.step));
        self.orders
            .extend((task.step == Step::Trial && !task.is_overtaken).then_some(release.version));
        if task.step == Step::Stage {
            let signed = publisher.releases.get(&release.version).map(|it| it.0.content);
            assert_eq!(signed, Some(release.content), "a board installs only signed releases");
            let revokes = |safe| safe < self.committed;
            let revoked = publisher
                .releases
                .range(self.committed..)
                .any(|it| it.1.0.safe.is_some_and(revokes));
            assert!(release.version > self.committed || revoked, "a board never downgrades");
            assert_eq!(self.running(), self.committed, "one installation ends before the next");
            assert_ne!(self.current, Some(*slot), "no step writes to the committed slot");
            self.versions.remove(slot);
        }
    }

    pub(crate) fn finish(
        &mut self,
        task: &Task,
        disk: &dyn Vfs,
        publisher: &Publisher,
    ) -> Result<(), String> {
        let (version, slot) = (task.new.release.version, task.new.slot);
        match task.step {
            Step::Stage if task.new.release.is_removal() => {
                self.versions.insert(slot, version);
            }
            Step::Stage => {
                let mut bytes = Vec::new();
                read_content(disk, task.new.release.content, &mut bytes)
                    .map_err(|it| it.to_string())?;
                assert!(
                    bytes == publisher.releases[&version].1,
                    "a board stages only signed bytes"
                );
                self.versions.insert(slot, version);
            }
            Step::Preflight => {}
            Step::Switch => self.current = Some(slot),
            Step::Trial if self.unhealthy.contains(&version) => return Err("not healthy".into()),
            Step::Trial => self.healthy = self.running(),
            Step::Commit => {
                assert_eq!(
                    [self.healthy, self.running()],
                    [version; 2],
                    "a commit follows a good trial"
                );
                self.committed = version;
            }
            Step::Rollback => {
                self.current = task.old.as_ref().map(|old| old.slot);
                assert_eq!(
                    self.running(),
                    self.committed,
                    "a rollback reaches the committed version"
                );
            }
        }
        Ok(())
    }

    /// Checks the version that the updater would start now.
    pub(crate) fn check(&self, current: Option<&Installed>) {
        let version = current.map_or(0, |it| it.release.version);
        assert!(
            [self.committed, self.running()].contains(&version),
            "a board keeps its committed version"
        );
        assert!(
            current.is_none_or(|it| self.versions.get(&it.slot) == Some(&version)),
            "its slot is whole"
        );
    }
}
