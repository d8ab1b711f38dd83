//! The release that a board installs, and the results that it signs.

use std::collections::BTreeMap;
use std::io;

use super::{Effect, Now, RETRY_MS, Updater};
use crate::install::Package;
use crate::release::{is_revoked, newest};
use crate::rollout::Plan;
use crate::{Note, Phase, Release, Report, Statement, Step};

/// After its start, a board waits so long for the pauses and failures that it has missed.
const LISTEN_MS: u64 = 4_000;

impl Updater {
    /// Takes the result of the step of a package. An error is a reason for people.
    pub fn done(&mut self, now: Now, name: &str, result: Result<(), String>) {
        self.now = now;
        if self.working.remove(name) {
            // If the journal cannot be written, the step is repeated.
            let written = self.finish(name, result);
            self.note_fault(written);
            self.soon();
        }
    }

    fn finish(&mut self, name: &str, mut result: Result<(), String>) -> io::Result<()> {
        let Some(attempt) = self.journal.packages.get(name).and_then(|it| it.attempt.clone())
        else {
            return Ok(());
        };
        let (step, release) = (attempt.step, attempt.new.release);
        if step < Step::Commit && self.is_revoked(name, release.version) {
            result = Err("it is revoked".to_owned());
        }
        let Err(why) = result else { return self.advance(name, Package::succeed) };
        self.effects
            .push(Effect::Warn(format!("{name} {}: {step:?} failed: {why}", release.version)));
        if step >= Step::Commit {
            self.retry_ms = self.now.ms + RETRY_MS;
            return Ok(());
        }
        if step == Step::Stage {
            self.store.check(release.content)?;
            if !self.store.is_whole(release.content) {
                // The disk is at fault, and the release is not: the board fetches the damaged chunks again.
                return self.advance(name, |package| package.attempt = None);
            }
        }
        self.advance(name, |package| package.fail(&why))
    }

    pub(super) fn install(&mut self) -> io::Result<()> {
        let open: Vec<_> =
            self.journal.packages.values().filter_map(|it| it.attempt.clone()).collect();
        for attempt in open {
            let Release { name, version, .. } = attempt.new.release;
            if !self.working.contains(&name) {
                self.advance(&name, |_| {})?;
            } else if attempt.step < Step::Commit && self.is_revoked(&name, version) {
                self.effects.push(Effect::Cancel(name));
            }
        }
        let due: Vec<Release> = self
            .choices()
            .filter(|it| self.needs(it) && self.obstacle(it).is_none())
            .cloned()
            .collect();
        due.into_iter().try_for_each(|release| {
            self.advance(&release.name.clone(), |package| package.begin(release))
        })
    }

    fn advance(&mut self, name: &str, change: impl FnOnce(&mut Package)) -> io::Result<()> {
        let Some(task) = self.journal.advance(name, change)? else {
            let version = self.journal.packages[name].version();
            self.effects.push(Effect::Info(format!("{name}: the committed version is {version}")));
            return Ok(());
        };
        self.working.insert(name.to_owned());
        self.effects
            .push(Effect::Info(format!("{name} {}: {:?}", task.new.release.version, task.step)));
        self.effects.push(Effect::Run(task.into()));
        Ok(())
    }

    /// The releases that fit this board, by package.
    fn fitting(&self) -> BTreeMap<&str, Vec<&Release>> {
        let (me, mut all) = (self.fleet.members.get(&self.me), BTreeMap::<_, Vec<_>>::new());
        for release in self.metadata.releases.iter().filter(|it| me.is_some_and(|me| it.fits(me))) {
            all.entry(&*release.name).or_default().push(release);
        }
        all
    }

    /// The release of each package that this board aims at.
    pub(super) fn choices(&self) -> impl Iterator<Item = &Release> {
        self.fitting().into_values().filter_map(|all| {
            let newest = newest(&all)?;
            // A new board must not stay empty for as long as a rollout is halted or paused.
            let is_stuck = self.version_of(&newest.name) == 0
                && Plan::new(newest, &self.fleet, &self.notes).stop().is_some();
            let older = all.iter().copied().filter(|it| {
                is_stuck && it.version < newest.version && !is_revoked(it.version, &all)
            });
            older.filter(|it| self.is_common(it)).max_by_key(|it| it.version).or(Some(newest))
        })
    }

    /// Whether at least half of the boards with this package have this version.
    fn is_common(&self, release: &Release) -> bool {
        let reports =
            self.fleet.members.keys().filter_map(|board| self.notes.report(*board, &release.name));
        let versions = reports.map(|it| it.committed).filter(|version| *version > 0);
        let same = versions.clone().filter(|version| *version == release.version).count();
        same > 0 && 2 * same >= versions.count()
    }

    /// Whether this board lacks the release. It goes down only from a revoked version.
    pub(super) fn needs(&self, release: &Release) -> bool {
        let Release { name, version, kind, .. } = release;
        let floor = self.version_of(name);
        (*version > floor || self.is_revoked(name, floor))
            && self.abilities.kinds.contains(kind)
            && self.journal.packages.get(name).is_none_or(|it| it.failure(release).is_none())
    }

    /// Why this board does not begin with a release that it needs.
    pub(crate) fn obstacle(&self, release: &Release) -> Option<String> {
        let Release { name, rollout, .. } = release;
        if let Some(attempt) = self.journal.packages.get(name).and_then(|it| it.attempt.as_ref()) {
            return Some(
                format!("version {}: {:?}", attempt.new.release.version, attempt.step)
                    .to_lowercase(),
            );
        }
        if self.metadata.stale_since(release, self.now.unix).is_some() {
            return Some(
                "the metadata has expired by this board's clock: sign and push it again".to_owned(),
            );
        }
        if !self.store.is_whole(release.content) {
            return Some(format!(
                "has {}%",
                self.store.get(release.content).map_or(0, |it| it.percent())
            ));
        }
        if release.version < self.version_of(name) {
            // The way back from a revoked version has no waves.
            return None;
        }
        let has_listened = self.gossip.has_compared
            || self.fleet.members.len() == 1
            || self.now.ms >= self.opened_ms + LISTEN_MS;
        if !has_listened || !self.fleet.is_known && !rollout.waves.is_empty() {
            return Some("waits for news from other boards".to_owned());
        }
        let hold = Plan::new(release, &self.fleet, &self.notes).hold(self.me, self.now.unix);
        hold.map(|hold| hold.to_string())
    }

    /// Signs the results of this board, if they have changed.
    pub(super) fn report(&mut self) {
        let results: BTreeMap<_, _> =
            self.choices().map(|it| (it.name.clone(), self.result_of(it))).collect();
        let (is_empty, says) = (results.is_empty(), Statement::Results(results));
        let last = self.notes.of_board(self.me);
        if !is_empty && last.is_none_or(|last| last.says != says) {
            // If this board has lost a note with a higher number, that note comes back and is replaced here.
            let note = Note { number: last.map_or(1, |last| last.number.saturating_add(1)), says };
            self.take_note(
                &self.notary.seal(&serde_json::to_vec(&note).expect("its keys are texts")),
            );
        }
    }

    fn result_of(&self, choice: &Release) -> Report {
        let package = self.journal.packages.get(&choice.name);
        // The failure of the newest release stays in the report, or its rollout would go on.
        let newest =
            self.fitting().get(&*choice.name).and_then(|all| newest(all)).unwrap_or(choice);
        let failure = [newest, choice].into_iter().find_map(|it| Some((it, package?.failure(it)?)));
        let (release, phase) = match (failure, package.and_then(|it| it.attempt.as_ref())) {
            (Some((release, _)), _) => (release, Phase::Failed),
            (None, Some(attempt)) => (&attempt.new.release, Phase::Installing),
            _ if self.version_of(&choice.name) == choice.version => (choice, Phase::Committed),
            _ if !self.needs(choice) => (choice, Phase::Skipped),
            _ if self.store.is_whole(choice.content) => (choice, Phase::Waiting),
            _ => (choice, Phase::Fetching),
        };
        let why = match (failure, phase) {
            (Some((_, why)), _) => why,
            (_, Phase::Fetching) if !self.has_room(release) => "its disk has no room",
            (_, Phase::Waiting) if self.metadata.stale_since(release, self.now.unix).is_some() => {
                "the metadata has expired by its clock"
            }
            _ => "",
        };
        let committed = self.version_of(&choice.name);
        Report {
            committed,
            version: release.version,
            round: release.round,
            phase,
            why: why.to_owned(),
        }
    }

    fn version_of(&self, name: &str) -> u64 {
        self.journal.packages.get(name).map_or(0, Package::version)
    }

    fn is_revoked(&self, name: &str, version: u64) -> bool {
        self.fitting().get(name).is_some_and(|all| is_revoked(version, all))
    }
}
