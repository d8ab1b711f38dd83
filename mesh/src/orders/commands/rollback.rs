//! `rollback`, with and without data.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;

use crate::orders::imports::edits;
use crate::orders::revisions::History;
use crate::orders::states::upload::Uploads;
use crate::orders::trial::writable_local_paths;
use crate::orders::{Error, Orders, Result, Revision, Run, Started, compose, history, undo};

/// What `rollback --with-data` has done.
#[derive(Debug)]
#[non_exhaustive]
pub struct Undone {
    /// The revision that runs again, with its data.
    pub revision: u32,
    /// The revision with which another such rollback brings the newer data back. None: that data is only set aside.
    pub newer: Option<u32>,
    /// The service.
    pub started: Started,
}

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
        undo::mention_data(&self.session, &history.revisions, &target).await;
        let (number, spec) = (target.number, target.spec.clone());
        let run = Run { set_aside, ..Run::of_revision(target, format!("rollback to {number}")) };
        compose::forget_next_images(&self.session, service);
        let started = self.run(&run).await?;
        if let Started::Running(view) = &started {
            edits::warn_of_gaps(&self.session, &spec, view).await;
        }
        Ok((number, started))
    }

    /// The revisions of a service, and the one that a rollback orders.
    async fn rollback_target(
        &self,
        service: &str,
        number: Option<u32>,
    ) -> Result<(History, Revision)> {
        let history = history::known(&self.session, service).await?;
        let advice = format!("`{} history {service}` lists the revisions", self.session.program);
        let refused = |why: String| Error::refused("no-revision", format!("{why}: {advice}"));
        let mut revision = match number {
            Some(number) => Revision::numbered(&history.revisions, number)
                .ok_or_else(|| refused(format!("{service} has no revision {number}")))?,
            None => Revision::before_present(&history.revisions).ok_or_else(|| {
                refused(format!("the mesh knows no earlier version of {service}"))
            })?,
        }
        .clone();
        history::check_signed(&self.session, &history, &revision, number.is_some())?;
        history::keep_count(&self.session, &history, &mut revision.spec).await?;
        history::find_packers(&self.session, &mut revision.spec, &history).await?;
        Ok((history, revision))
    }

    /// As [`Orders::rollback`], with the data that the revision had when it was replaced. The revision never runs on the newer
    /// data, which is set aside.
    ///
    /// # Errors
    /// No board has that data in full (code `no-such-state`), and then nothing has changed. Or as for [`Orders::rollback`].
    pub async fn rollback_with_data(&self, service: &str, number: Option<u32>) -> Result<Undone> {
        let (history, target) = self.rollback_target(service, number).await?;
        let (all, revision) = (&history.revisions, target.number);
        let mut views = self.instances_of(service).await?;
        views.retain(|it| it.service_state() != ServiceState::Removing);
        let count = target.spec.later.placement.instances();
        let (views, surplus): (Vec<_>, Vec<_>) =
            views.into_iter().partition(|it| it.ordinal < count);
        let states = undo::checked_states(&self.session, &views, all, &target).await?;
        for InstanceView { instance, .. } in surplus {
            self.session.warn(&format!(
                "{instance} is scaled away, so it keeps its present data. `{} states {instance}` lists its older snapshots",
                self.session.program
            ));
        }
        for path in writable_local_paths(&target.spec) {
            self.session.warn(&format!(
                "the local path {path} is in no snapshot, so it keeps its present files"
            ));
        }
        let run = Run::of_revision(target, format!("rollback to {revision} with data"));
        let newest = async |index: usize| {
            let copies =
                undo::copies_of(&self.session, &views[index], all, history.current()?).await;
            copies.first().map(|(_, state)| state.id)
        };
        let mut before = Vec::new();
        for index in 0..views.len() {
            before.push(newest(index).await);
        }
        compose::forget_next_images(&self.session, service);
        let started = self.run_with_states(run, &Uploads { states, bytes: 0 }).await?;
        // The way back needs a state of each shard.
        let mut is_kept = true;
        for (index, before) in before.into_iter().enumerate() {
            is_kept &= newest(index).await.is_some_and(|id| Some(id) != before);
        }
        let newer = history.current().filter(|_| is_kept).map(|it| it.number);
        Ok(Undone { revision, newer, started })
    }
}
