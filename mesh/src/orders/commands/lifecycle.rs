//! `start`, `stop`, `rm` and `scale`, also for jobs.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::Action;
use hedgerow_core::service::scaling::{AUTO, PolicyName, Scaling, ScalingError};
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::{WIRE_PLACES, WIRE_SCALES, WIRE_STARTS};

use crate::orders::board::is_stopped;
use crate::orders::follow::Goal;
use crate::orders::revisions::Draft;
use crate::orders::{
    Error, Orders, Progress, Result, Revision, Run, Stopped, everywhere, follow, history,
    lifecycle, placing,
};

impl Orders {
    /// Starts the stopped instances of a service, or one such as `web.2`. Returns them when they run. A shard that `scale`
    /// has taken away starts only by its own name.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or an instance does not run in time.
    pub async fn start(&self, name: &Name) -> Result<Vec<InstanceView>> {
        self.session.require_wire(WIRE_STARTS, "start a service without its file").await?;
        let mut all = self.instances_of(name).await?;
        all.retain(|it| it.service_state() != ServiceState::Removing);
        if all.iter().any(InstanceView::is_everywhere) {
            return follow::follow(&self.session, &Goal::of_start(name, &all)).await;
        }
        if all.is_empty() && everywhere::is_known(&self.session, name).await {
            return Err(Error::Failed(format!(
                "{name} is a service with `everywhere`, and `stop` drops its deployment: `{0} rollback {name}` or `{0} run` starts it",
                self.session.program
            )));
        }
        let _step = self.session.step(Progress::Began(&format!("{name} starts")));
        // Wait for a stop in progress. Otherwise the old process would be mistaken for the new one.
        let is_stopping = |view: &InstanceView| view.service_state() == ServiceState::Stopping;
        lifecycle::await_end(&self.session, name, is_stopping).await?;

        let surplus = self.surplus_shards(name, &all).await?;
        all.retain(|it| !surplus.contains(&it.ordinal));
        if surplus.is_empty() {
            self.order(Action::Start(name.clone())).await?;
        } else {
            for it in &all {
                self.order(Action::Start(Name::capped(&format!("{name}.{}", it.ordinal)))).await?;
            }
        }

        let service = all.first().map_or(&**name, InstanceView::service);
        follow::follow(&self.session, &Goal::of_start(service, &all)).await?;
        let mut started = self.instances_of(name).await?;
        started.retain(|it| !surplus.contains(&it.ordinal));
        Ok(started)
    }

    /// The ordinals of the shards that `scale` has stopped, if `all` are the instances of a whole service.
    async fn surplus_shards(&self, name: &str, all: &[InstanceView]) -> Result<Vec<u16>> {
        let stopped = all.iter().filter(|it| is_stopped(it));
        let mut ordinals: Vec<u16> = stopped.map(|it| it.ordinal).collect();
        if all.len() < 2 || ordinals.is_empty() {
            return Ok(Vec::new());
        }
        let shards = history::read(&self.session, name, false).await?.shards();
        ordinals.retain(|ordinal| shards.is_some_and(|shards| *ordinal >= shards));
        Ok(ordinals)
    }

    /// Stops a service, or one instance such as `web.2`. Its state is kept.
    ///
    /// # Errors
    /// There is no such service, this folder has no operator's key, or the master refuses.
    pub async fn stop(&self, name: &Name) -> Result<Stopped> {
        lifecycle::stop(&self.session, name).await
    }

    /// Stops a service or one instance, and removes it from the mesh. With `force`, the master does not wait for its boards.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or the service is not gone after some seconds, with the reason.
    pub async fn remove(&self, name: &Name, force: bool) -> Result<Stopped> {
        lifecycle::remove(&self.session, name, force).await
    }

    /// Gives a service this many instances, and waits until they serve and the others have ended. Returns its instances.
    /// Shards that were stopped are among them, because they keep their data.
    ///
    /// # Errors
    /// As for [`Orders::remove`]; or the service cannot have this many instances, or one of them does not run.
    pub async fn scale(&self, name: &Name, count: u64) -> Result<Vec<InstanceView>> {
        let count = placing::count(count).map_err(|error| Error::Usage(error.to_string()))?;
        self.session.require_wire(WIRE_PLACES, "scale a service").await?;
        let before = self.instances_of(name).await?;
        if before.iter().any(InstanceView::is_everywhere) {
            return Err(Error::Usage(format!(
                "{name} runs once on every board that fits: to choose a number, remove it, and run a file with `replicas`"
            )));
        }
        let action = Action::Scale { service: name.clone(), count };
        if let Err(error) = self.order(action.clone()).await {
            if !(error.code() == "refused" && self.drop_trial_of_pull(name, count).await?) {
                return Err(error);
            }
            // Only the master knows whether each replica would have a volume of its own.
            self.order(action).await?;
        }
        self.record_shards(name, count).await?;
        let _step = self.session.step(Progress::Began(&format!("{name} is scaled")));
        follow::follow(&self.session, &Goal::of_scale(name, count, &before)).await?;
        lifecycle::await_surplus(&self.session, name, count).await?;
        self.instances_of(name).await
    }

    /// Chooses the policy of a service whose file has `scale`. `auto` means that of the file. Nothing restarts.
    ///
    /// # Errors
    /// The text names no policy, the service has no limits for one, or the order cannot be given.
    pub async fn scale_by(&self, name: &Name, policy: &str) -> Result<()> {
        let wrong = || Error::Usage(ScalingError::Name(policy.to_owned()).to_string());
        let checked =
            || PolicyName::try_from(policy).ok().filter(|it| Scaling::check_name(it).is_ok());
        let policy = (policy != AUTO).then(|| checked().ok_or_else(wrong)).transpose()?;
        self.session.require_wire(WIRE_SCALES, "choose a policy").await?;
        self.order(Action::ScaleBy { service: name.clone(), policy }).await.map(drop)
    }

    /// Orders a service without the trial that a `pull` has added, if only that trial keeps it from having `count` instances.
    /// Returns whether it has done that.
    async fn drop_trial_of_pull(&self, service: &str, count: u16) -> Result<bool> {
        let history = history::read(&self.session, service, false).await?;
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

    /// Stores the number of shards after an accepted `scale` as a revision, see `History::shards`.
    async fn record_shards(&self, service: &str, count: u16) -> Result<()> {
        let history = history::read(&self.session, service, false).await?;
        let is_changed = history.shards().is_some_and(|shards| shards != count);
        let current = history.current().filter(|it| is_changed && !it.is_revoked).cloned();
        let Some(Revision { mut spec, digest, written, adds_trial, .. }) = current else {
            return Ok(());
        };
        spec.later.placement.count = count;
        let draft = Draft { history, written, cause: "scale".to_owned(), adds_trial, source: None };
        history::record(&self.session, draft, &spec, digest, false).await;
        Ok(())
    }

    /// `start` of a job: lets a stopped one follow its schedule again. Any other one runs now, unless it does already. Waits for
    /// the end of that run.
    ///
    /// # Errors
    /// As for [`Orders::start`] and [`Orders::run_job`].
    pub async fn start_job(&self, name: &Name) -> Result<InstanceView> {
        let it = self.find(name).await?.unwrap_or_default();
        if is_stopped(&it) {
            return Ok(self.start(name).await?.into_iter().next().unwrap_or(it));
        }
        match it.job.and_then(|job| job.running) {
            Some(turn) => lifecycle::await_run(&self.session, name, turn.number).await,
            None => self.run_job(name).await,
        }
    }

    /// Stops the run of a job that is in progress, and runs the job again.
    ///
    /// # Errors
    /// As for [`Orders::run_job`].
    pub async fn restart_job(&self, name: &Name) -> Result<InstanceView> {
        if self.find(name).await?.is_some_and(|it| it.service_state() == ServiceState::Running) {
            self.stop(name).await?;
            self.start(name).await?;
        }
        self.run_job(name).await
    }

    /// Runs a job now, beside its schedule, and waits for the end of that run. It follows a run that is in progress.
    ///
    /// # Errors
    /// There is no such job, it is stopped, this folder has no operator's key, or the run does not succeed.
    pub async fn run_job(&self, name: &Name) -> Result<InstanceView> {
        lifecycle::run_job(&self.session, name).await
    }
}
