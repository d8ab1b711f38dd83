//! The release that a board installs, and when.

use std::collections::BTreeMap;
use std::io;

use super::{Effect, Now, RETRY_MS, Updater};
use crate::install::Package;
use crate::release::{is_revoked, newest};
use crate::rollout::Plan;
use crate::{Kind, Member, Release, Report, Step, Task};

/// After its start, a board waits at most this long for the reports of pauses and failures that it has missed.
const CATCH_UP_MS: u64 = 4_000;
pub(super) const NO_SPACE: &str = "its disk has too little free space";

impl Updater {
    /// Records the result of a package's step. An error is a message for users.
    pub fn done(&mut self, now: Now, name: &str, result: Result<(), String>) {
        self.now = now;
        if self.working.remove(name) {
            // If the journal cannot be written, the step is repeated.
            let written = self.finish(name, result);
            self.record_fault(written);
            self.tick_soon();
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
            if !self.store.is_complete(release.content) {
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
            .desired()
            .filter(|it| self.needs(it) && self.obstacle(it).is_none())
            .cloned()
            .collect();
        due.into_iter().try_for_each(|release| {
            let owner = self.owners(&release).next();
            let owner = owner.map(|name| format!("its path belongs to the package {name}"));
            self.advance(&release.name.clone(), |package| {
                package.begin(release);
                owner.iter().for_each(|why| package.fail(why));
            })
        })
    }

    /// The other packages on this board whose files the release would replace.
    fn owners(&self, release: &Release) -> impl Iterator<Item = &str> {
        let packages = self.journal.packages.values();
        packages
            .flat_map(|it| it.committed.iter().chain(it.attempt.as_ref().map(|it| &it.new)))
            .filter(|it| it.release.overlaps(release))
            .map(|it| &*it.release.name)
    }

    fn advance(&mut self, name: &str, change: impl FnOnce(&mut Package)) -> io::Result<()> {
        let Some(mut task) = self.journal.advance(name, change)? else {
            let version = self.journal.packages[name].version();
            self.effects.push(Effect::Info(format!("{name}: the committed version is {version}")));
            return Ok(());
        };
        task.is_overtaken = self.is_overtaken(&task);
        self.working.insert(name.to_owned());
        self.effects
            .push(Effect::Info(format!("{name} {}: {:?}", task.new.release.version, task.step)));
        self.effects.push(Effect::Run(task.into()));
        Ok(())
    }

    fn is_overtaken(&self, Task { step, new, old, .. }: &Task) -> bool {
        let old = old.as_ref().map_or(0, |it| it.release.version);
        self.reports(&new.release.name).any(|it| {
            // A later version may have given the name of a removed service to a new service.
            let is_past = it.committed == new.release.version
                || new.release.is_removal()
                    && it.committed > new.release.version
                    && !self.is_file_or_folder(&new.release.name, it.committed);
            it.committed > old && (*step == Step::Rollback || is_past)
        })
    }

    pub(crate) fn plan<'a>(&'a self, release: &'a Release) -> Plan<'a> {
        let known = (&self.metadata.releases[..], self.metadata.versions().timestamp);
        let mut plan = Plan::new(release, known, &self.fleet, &self.notes);
        if release.is_removal() {
            plan.waves.iter_mut().for_each(|it| it.retain(|it| !self.outdated.contains(&it.id)));
        }
        plan
    }

    /// The results of the other boards for a package.
    fn reports(&self, name: &str) -> impl Iterator<Item = &Report> + Clone {
        let others = self.fleet.members.keys().filter(|board| **board != self.me);
        others.filter_map(move |board| self.notes.report(*board, name))
    }

    /// Whether this release of a service that runs on every board no longer applies to this board. The cause is an
    /// order, or a later release whose `place` excludes this board. Some board must have committed that later release,
    /// so a mistyped label stops nothing.
    pub fn is_displaced(&self, release: &Release) -> bool {
        let all = &self.metadata.releases;
        let excludes = |me: &Member| {
            all.iter().any(|it| {
                (&it.name, &it.channel, &it.arch)
                    == (&release.name, &release.channel, &release.arch)
                    && it.version > release.version
                    && !it.fits(me)
                    && !it.is_revoked_in(all)
                    && self.reports(&it.name).any(|report| report.committed == it.version)
            })
        };
        release.kind == Kind::Everywhere
            && (self
                .all_everywhere_orders()
                .any(|(name, it)| name == release.name && it.over >= release.version)
                || self.fleet.members.get(&self.me).is_some_and(excludes))
    }

    /// The releases that fit this board, by package.
    pub(super) fn fitting(&self) -> BTreeMap<&str, Vec<&Release>> {
        let (me, mut all) = (self.fleet.members.get(&self.me), BTreeMap::<_, Vec<_>>::new());
        for release in self.metadata.releases.iter().filter(|it| me.is_some_and(|me| it.fits(me))) {
            all.entry(&*release.name).or_default().push(release);
        }
        all
    }

    /// The release of each package that this board should have.
    pub(super) fn desired(&self) -> impl Iterator<Item = &Release> {
        self.fitting().into_values().filter_map(|all| {
            let newest = newest(&all)?;
            if let Some(removal) = self.missed_removal(&all, newest) {
                return Some(removal);
            }
            // A new board installs an older version while a rollout is halted or paused. But a board that skips the
            // newest release must keep reporting that. Otherwise the board would count in its wave, and lower the share
            // of failures.
            let is_stuck = self.version_of(&newest.name) == 0
                && !self.skips(newest)
                && self.plan(newest).stop_reason().is_some();
            let older = all.iter().copied().filter(|it| {
                is_stuck && it.version < newest.version && !is_revoked(it.version, &all)
            });
            older.filter(|it| self.is_common(it)).max_by_key(|it| it.version).or(Some(newest))
        })
    }

    /// Whether at least half of the boards with this package have this version.
    fn is_common(&self, release: &Release) -> bool {
        let versions =
            self.reports(&release.name).map(|it| it.committed).filter(|version| *version > 0);
        let same = versions.clone().filter(|version| *version == release.version).count();
        same > 0 && 2 * same >= versions.count()
    }

    /// Whether this board should install the release. A board downgrades only from a revoked version.
    pub(super) fn needs(&self, release: &Release) -> bool {
        let Release { name, version, .. } = release;
        let current = self.version_of(name);
        (*version > current || self.is_revoked(name, current))
            && !self.skips(release)
            && self.journal.packages.get(name).is_none_or(|it| it.failure(release).is_none())
    }

    /// Whether this board takes no part in the rollout, although the release fits the board.
    fn skips(&self, release: &Release) -> bool {
        match release.is_removal() {
            true => self.skips_removal(release),
            false => !self.abilities.kinds.contains(&release.kind) || self.is_displaced(release),
        }
    }

    /// Why this board does not start to install a release that it needs.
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
        // A removal needs no content. No step reads the content, and it may be gone from all boards.
        if !self.store.is_complete(release.content) && !release.is_removal() {
            return Some(format!(
                "has {}%",
                self.store.get(release.content).map_or(0, |it| it.percent())
            ));
        }
        if release.kind == Kind::Service && !self.fleet.takes_orders {
            return Some("waits for a master".to_owned());
        }
        if let Some(owner) = self.owners(release).find(|it| self.will_remove(it)) {
            return Some(format!("waits for the removal of {owner}"));
        }
        if let Some(board) = self.must_remove_first(release) {
            return Some(format!("waits until {board} has removed the earlier service"));
        }
        let plan = self.plan(release);
        if release.version < self.version_of(name) {
            return plan.downgrade_blocker(self.me).map(|blocker| blocker.to_string());
        }
        if !self.has_space(release) {
            return Some(NO_SPACE.to_owned());
        }
        let has_caught_up = self.gossip.has_compared
            || self.fleet.members.len() == 1
            || self.now.ms >= self.opened_ms + CATCH_UP_MS;
        if !has_caught_up || !self.fleet.is_known && !rollout.waves.is_empty() {
            return Some("waits for news from other boards".to_owned());
        }
        if self.is_superseded_removal(release) {
            // Only the newest release can be resumed, so a pause or a failure would block this board forever.
            return plan.waits_for(self.me).map(|blocker| blocker.to_string());
        }
        // A board without the package counts as new, except in the package's first rollout, where no board has the
        // package. The program is never new, because every board has one.
        let is_new = self.version_of(name) == 0
            && release.kind != Kind::Program
            && self
                .metadata
                .releases
                .iter()
                .any(|it| it.name == *name && it.version < release.version);
        if is_new && plan.stop_reason().is_some() && plan.has_majority() {
            return None;
        }
        plan.blocker(self.me, self.now.unix).map(|blocker| blocker.to_string())
    }

    pub(super) fn version_of(&self, name: &str) -> u64 {
        self.journal.packages.get(name).map_or(0, Package::version)
    }

    fn is_revoked(&self, name: &str, version: u64) -> bool {
        self.fitting().get(name).is_some_and(|all| is_revoked(version, all))
    }
}
