//! `rollback`, and what it shares with other orders that begin with a revision, and not with files.

use std::collections::BTreeSet;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::containers::Image;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_images::is_path;

use super::imports::edits;
use super::revisions::{Derived, Draft, History};
use super::{Error, Orders, Result, Revision, Run, Source, Started, UpdateBy};

impl Orders {
    /// Orders a revision again, and waits until the service runs.
    ///
    /// # Errors
    /// As for [`Orders::run`].
    pub async fn run_revision(&self, revision: &Revision) -> Result<Started> {
        self.run(&Run::of_revision(revision.clone(), "restore".to_owned())).await
    }

    /// Orders the revision with this number again, or the one that ran before the current one. The data of the service and
    /// the number of its instances stay. Returns the number of that revision.
    ///
    /// # Errors
    /// There is no such revision. Or as for [`Orders::run`].
    pub async fn rollback(
        &self,
        service: &str,
        number: Option<u32>,
        set_aside: bool,
    ) -> Result<(u32, Started)> {
        let (history, target) = self.rollback_target(service, number).await?;
        self.mention_data(&history.revisions, &target).await;
        let (number, spec) = (target.number, target.spec.clone());
        let run = Run { set_aside, ..Run::of_revision(target, format!("rollback to {number}")) };
        self.forget_downloads(service);
        let started = self.run(&run).await?;
        if let Started::Running(view) = &started {
            edits::warn_of_gaps(self, &spec, view).await;
        }
        Ok((number, started))
    }

    /// The revisions of a service, and the one that a rollback orders.
    pub(super) async fn rollback_target(
        &self,
        service: &str,
        number: Option<u32>,
    ) -> Result<(History, Revision)> {
        let history = self.known_history(service).await?;
        let advice = format!("`{} history {service}` lists the revisions", self.program);
        let refused = |why: String| Error::refused("no-revision", format!("{why}: {advice}"));
        let mut revision = match number {
            Some(number) => Revision::numbered(&history.revisions, number)
                .ok_or_else(|| refused(format!("{service} has no revision {number}")))?,
            None => Revision::before_present(&history.revisions).ok_or_else(|| {
                refused(format!("the mesh knows no earlier version of {service}"))
            })?,
        }
        .clone();
        self.check_signed(&history, &revision, number.is_some())?;
        self.keep_count(&history, &mut revision.spec).await?;
        self.find_packers(&mut revision.spec, &history).await?;
        Ok((history, revision))
    }

    /// Keeps the present image of each name whose newest image has failed its trial, or was rolled back. Another trial
    /// would stop the service for nothing, or would let a bad image pass again.
    pub(super) fn keep_rollback(
        &self,
        run: &Run,
        spec: &mut ServiceSpec,
        history: &History,
    ) -> Result<()> {
        let is_exact = run.is_release || matches!(run.source, Source::Revision(_));
        let current = history.current().filter(|it| !is_exact && !it.is_revoked);
        let Some((current, mut all)) = current.zip(spec.containers()) else { return Ok(()) };
        let (present, mut kept) = (current.images(), BTreeSet::new());
        let is_local = |name: &String| current.written.local_images.contains(name);
        for image in all.containers.iter_mut().map(|it| &mut it.image) {
            // The user has just built or pulled these.
            let is_chosen = if is_local(&image.name) {
                run.build
            } else {
                run.kept_images.contains(&image.name)
            };
            if let Some(old) = present.iter().find(|it| it.name == image.name)
                && *old != *image
                && !is_chosen
                && !is_path(&image.name)
                && history.has_rolled_back(image, run.choices.update != Some(UpdateBy::Restart))
            {
                image.clone_from(old);
                kept.insert(&old.name);
            }
        }
        if !kept.is_empty() {
            spec.later.containers = Text::capped(&all.to_json()?);
        }
        let (name, program) = (&spec.name, &self.program);
        for tag in kept {
            let command =
                if is_local(tag) { "--build".to_owned() } else { format!("{program} pull {name}") };
            self.warn_of_unsent(format!(
                "{name} keeps its image, because the newest {tag} was rolled back. `{command}` tries that one again"
            ));
        }
        Ok(())
    }

    /// Orders a service without the trial that a `pull` has added, if only that trial keeps it from having `count` instances.
    /// Returns whether it has done that.
    pub(super) async fn drop_trial_of_pull(&self, service: &str, count: u16) -> Result<bool> {
        let history = self.history(service, false).await?;
        let Some(mut revision) = history.current().filter(|it| it.adds_trial).cloned() else {
            return Ok(false);
        };
        (revision.adds_trial, revision.spec.later.update_by_move) = (false, false);
        let mut scaled = revision.spec.clone();
        scaled.later.placement.count = count;
        if count == 1 || revision.is_revoked || scaled.check().is_err() {
            return Ok(false);
        }
        let run = Run { drops_trial: true, ..Run::of_revision(revision, "scale".to_owned()) };
        self.run(&run).await.map(|_| true)
    }

    /// Stores the number of shards after an accepted `scale` as a revision, see [`History::shards`].
    pub(super) async fn record_shards(&self, service: &str, count: u16) -> Result<()> {
        let history = self.history(service, false).await?;
        let is_changed = history.shards().is_some_and(|shards| shards != count);
        let current = history.current().filter(|it| is_changed && !it.is_revoked).cloned();
        let Some(Revision { mut spec, digest, written, adds_trial, .. }) = current else {
            return Ok(());
        };
        spec.later.placement.count = count;
        let draft = Draft { history, written, cause: "scale".to_owned(), adds_trial, source: None };
        self.record(draft, (&spec, digest), false).await;
        Ok(())
    }

    /// An operator signs only what an operator has signed before (rule `revisions-are-signed`).
    pub(super) fn check_signed(
        &self,
        history: &History,
        revision: &Revision,
        is_chosen: bool,
    ) -> Result<()> {
        let (Revision { service, number, .. }, program) = (revision, &self.program);
        let message = if revision.is_present && history.derived == Some(Derived::FromBoard) {
            format!(
                "the mesh has no signed revision of {service} yet: give its file to `{program} run` once"
            )
        } else if revision.is_revoked && !is_chosen {
            format!(
                "a revoked operator has ordered revision {number} of {service}. Read it with `{program} show {service} \
                 {number}`. If it is right, order it with `{program} rollback {service} {number}`"
            )
        } else {
            return Ok(());
        };
        Err(Error::refused("untrusted-revision", message))
    }

    /// Gives an earlier specification the current number of instances.
    pub(super) async fn keep_count(&self, history: &History, spec: &mut ServiceSpec) -> Result<()> {
        let views = self.instances_of(&spec.name).await?;
        // `scale` leaves the shards that it takes away as stopped instances.
        let is_stopped = |it: &InstanceView| {
            matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
        };
        let shards = history.shards().unwrap_or(u16::MAX);
        let counted = views.iter().filter(|it| {
            it.service_state() != ServiceState::Removing
                && !(it.ordinal >= shards && is_stopped(it))
        });
        let Some(last) = counted.map(|it| it.ordinal).max() else { return Ok(()) };
        let mut counted = spec.clone();
        counted.later.placement.count = if last == 0 { 0 } else { last + 1 };
        counted.later.update_by_move &= last == 0;
        if counted.check().is_ok() {
            *spec = counted;
        }
        Ok(())
    }

    /// Boards fetch the archive of an import only from the board that packed it (its "packer"). If that board is gone,
    /// a board of the service takes its place, or the packer of the same archive in another revision. After a restore,
    /// only that board may have the archive.
    pub(super) async fn find_packers(
        &self,
        spec: &mut ServiceSpec,
        history: &History,
    ) -> Result<()> {
        let Some(mut all) = spec.containers() else { return Ok(()) };
        let nodes = self.board.status().await?.nodes;
        let is_up =
            |board| nodes.iter().any(|it| it.node == board && it.board_state() == BoardState::Up);
        let mut lost: Vec<_> =
            all.seeds.values_mut().filter(|it| !it.packer.is_none_or(is_up)).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let digests = lost.iter().map(|seed| seed.digest.clone()).collect();
        let mut holders = self.holders(&spec.name, digests).await.unwrap_or_default();
        let others = history.revisions.iter().rev().filter_map(|it| it.spec.containers());
        let others = others.flat_map(|all| all.seeds.into_values());
        holders.extend(
            others.filter_map(|it| Some((it.digest, it.packer.filter(|board| is_up(*board))?))),
        );
        for seed in &mut lost {
            let holder = holders.iter().find(|(digest, _)| *digest == seed.digest);
            seed.packer = holder.map(|(_, board)| *board).or(seed.packer);
        }
        spec.later.containers = Text::capped(&all.to_json()?);
        Ok(())
    }
}

impl Run {
    pub(super) fn of_revision(revision: Revision, cause: String) -> Self {
        Self::new(Source::Revision(Box::new(Revision { cause, ..revision })))
    }
}

impl History {
    /// Whether a rollback has replaced this image. With `counts_trials`, also whether it is the cause of a failed trial, and
    /// has never passed one.
    pub(super) fn has_rolled_back(&self, image: &Image, counts_trials: bool) -> bool {
        let trusted = self.revisions.iter().filter(|revision| !revision.is_revoked);
        let (with_it, without_it): (Vec<_>, Vec<_>) =
            trusted.partition(|revision| revision.images().contains(image));

        let is_rolled_back = |old: &&Revision| {
            without_it
                .iter()
                .any(|next| next.cause.starts_with("rollback") && next.previous == Some(old.number))
        };
        let has_failed = with_it.iter().all(|old| old.is_unapplied(&self.revisions))
            && with_it.iter().any(|old| self.changes_only(old, image));
        counts_trials && has_failed || with_it.iter().any(is_rolled_back)
    }

    /// If a revision changes more than this image, a typing error or another image may be why it has failed.
    fn changes_only(&self, revision: &Revision, image: &Image) -> bool {
        let before =
            revision.previous.and_then(|number| Revision::numbered(&self.revisions, number));
        let Some((mut old, new)) =
            before.and_then(|it| it.spec.containers()).zip(revision.spec.containers())
        else {
            return false;
        };
        for container in old.containers.iter_mut().filter(|it| it.image.name == image.name) {
            container.image = image.clone();
        }

        let [old_seeds, new_seeds] =
            [&old, &new].map(|all| all.seeds.values().map(|seed| &seed.digest));
        old.containers == new.containers && old.files == new.files && old_seeds.eq(new_seeds)
    }
}

impl Revision {
    pub(super) fn images(&self) -> Vec<Image> {
        self.spec
            .containers()
            .unwrap_or_default()
            .containers
            .into_iter()
            .map(|it| it.image)
            .collect()
    }

    /// A revision is stored before its trial. It was not applied if its predecessor still ran at the next order, or runs now.
    #[doc(hidden)]
    pub fn is_unapplied(&self, all: &[Self]) -> bool {
        let ran_afterwards = match all.iter().find(|next| next.number > self.number) {
            // A restored revision has the predecessor of the one that it repeats.
            Some(next) => next.previous.filter(|_| next.cause != "restore"),
            None => all.iter().find(|it| it.is_present).map(|it| it.number),
        };
        !self.is_everywhere
            && !self.is_present
            && self.previous.is_some()
            && ran_afterwards == self.previous
    }

    /// The revision with this number. Two operators may have given the same number at the same time: then it is the later one.
    pub fn numbered(all: &[Self], number: u32) -> Option<&Self> {
        all.iter().rfind(|it| it.number == number)
    }

    /// The revision that ran before the current one, and that differs from it in more than its files. One with stopped
    /// containers does not count. If none is present, the last one.
    pub fn before_present(all: &[Self]) -> Option<&Self> {
        let Some(current) = all.iter().find(|it| it.is_present) else { return all.last() };
        let before = |it: &&Self| Self::numbered(all, it.previous.filter(|n| *n < it.number)?);
        std::iter::successors(Some(current), before).find(|it| {
            !it.spec.is_same_version(&current.spec) && it.stopped_containers().is_empty()
        })
    }
}
