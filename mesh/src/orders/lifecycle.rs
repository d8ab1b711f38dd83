//! `start`, `stop`, `rm` and `scale`: orders about a service that exists, and the wait for their effect.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::order::Action;
use hedgerow_core::service::scaling::{AUTO, PolicyName, Scaling, ScalingError};
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_SCALES;
use hedgerow_core::wire::{WIRE_PLACES, WIRE_STARTS};
use tokio::time::sleep;

use super::follow::Goal;
use super::{Error, Orders, POLL_INTERVAL, Progress, Result, everywhere, placing};

/// How long `rm` waits until the service is gone. After that it says what the mesh waits for.
const REMOVE_WAIT: Duration = Duration::from_secs(15);
/// How long `stop` and `rm` wait while the board of the service is up: more than the longest grace period, and the time for
/// its clients.
const GRACE_WAIT: Duration = Duration::from_secs(660);
/// How long `stop` waits until this board knows of the order.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The result of an accepted order to stop or remove a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Stopped {
    /// The service has stopped, or is gone.
    Done,
    /// Its board has not reported the stop yet. The service ends there with its lease at the latest.
    Pending,
    /// The service runs everywhere. Each board stops it when the order arrives there.
    Everywhere,
}

impl Orders {
    /// Starts the stopped instances of a service, or one such as `web.2`. Returns them when they run. A shard that `scale`
    /// has taken away starts only by its own name.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or an instance does not run in time.
    pub async fn start(&self, name: &Name) -> Result<Vec<InstanceView>> {
        self.require_wire(WIRE_STARTS, "start a service without its file").await?;
        let mut all = self.instances_of(name).await?;
        all.retain(|it| it.service_state() != ServiceState::Removing);
        if all.iter().any(InstanceView::is_everywhere) {
            return self.follow(&Goal::of_start(name, &all)).await;
        }
        if all.is_empty() && everywhere::is_known(self, name).await {
            return Err(Error::Failed(format!(
                "{name} is a service with `everywhere`, and `stop` drops its order: `{0} rollback {name}` or `{0} run` starts it",
                self.program
            )));
        }
        let _step = self.step(Progress::Began(&format!("{name} starts")));
        // Wait for a stop in progress. Otherwise the old process would be mistaken for the new one.
        self.await_end(name, |it| it.service_state() == ServiceState::Stopping).await?;
        let surplus = self.surplus_shards(name, &all).await?;
        all.retain(|it| !surplus.contains(&it.ordinal));
        if surplus.is_empty() {
            self.order(Action::Start(name.clone())).await?;
        } else {
            for it in &all {
                self.order(Action::Start(Name::capped(&format!("{name}.{}", it.ordinal)))).await?;
            }
        }
        self.follow(&Goal::of_start(all.first().map_or(name, |it| it.service()), &all)).await?;
        let mut started = self.instances_of(name).await?;
        started.retain(|it| !surplus.contains(&it.ordinal));
        Ok(started)
    }

    /// The ordinals of the shards that `scale` has stopped, if `all` are the instances of a whole service.
    async fn surplus_shards(&self, name: &str, all: &[InstanceView]) -> Result<Vec<u16>> {
        let stopped = all.iter().filter(|it| {
            matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
        });
        let mut ordinals: Vec<u16> = stopped.map(|it| it.ordinal).collect();
        if all.len() < 2 || ordinals.is_empty() {
            return Ok(Vec::new());
        }
        let shards = self.history(name, false).await?.shards();
        ordinals.retain(|ordinal| shards.is_some_and(|shards| *ordinal >= shards));
        Ok(ordinals)
    }

    /// Stops a service, or one instance such as `web.2`. Its state is kept.
    ///
    /// # Errors
    /// There is no such service, this folder has no operator's key, or the master refuses.
    pub async fn stop(&self, name: &Name) -> Result<Stopped> {
        if everywhere::stop(self, name).await? {
            return Ok(Stopped::Everywhere);
        }
        self.order(Action::Stop(name.clone())).await?;
        let _step = self.step(Progress::Began(&format!("{name} ends")));
        let begun = Instant::now();
        loop {
            let all = self.instances_of(name).await?;
            if !all.is_empty() && all.iter().all(|it| it.service_state() == ServiceState::Stopped) {
                return Ok(Stopped::Done);
            }
            let is_stopping = all.iter().any(|it| it.service_state() == ServiceState::Stopping);
            if begun.elapsed() > if is_stopping { GRACE_WAIT } else { STOP_WAIT } {
                return Ok(Stopped::Pending);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a service or one instance, and removes it from the mesh. With `force`, the master does not wait for its boards.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or the service is not gone after some seconds, with the reason.
    pub async fn remove(&self, name: &Name, force: bool) -> Result<Stopped> {
        if everywhere::stop(self, name).await? {
            return Ok(Stopped::Everywhere);
        }
        self.order(Action::Remove { service: name.clone(), force }).await?;
        self.await_end(name, |_| true).await.map(|()| Stopped::Done)
    }

    /// Gives a service this many instances, and waits until they serve and the others have ended. Returns its instances.
    /// Shards that were stopped are among them, because they keep their data.
    ///
    /// # Errors
    /// As for [`Orders::remove`]; or the service cannot have this many instances, or one of them does not run.
    pub async fn scale(&self, name: &Name, count: u64) -> Result<Vec<InstanceView>> {
        let count = placing::count(count).map_err(|error| Error::Usage(error.to_string()))?;
        self.require_wire(WIRE_PLACES, "scale a service").await?;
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
        let _step = self.step(Progress::Began(&format!("{name} is scaled")));
        self.follow(&Goal::of_scale(name, count, &before)).await?;
        self.await_surplus(name, count).await?;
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
        self.require_wire(WIRE_SCALES, "choose a policy").await?;
        self.order(Action::ScaleBy { service: name.clone(), policy }).await.map(drop)
    }

    /// Waits until the instances from this ordinal on have ended.
    pub(super) async fn await_surplus(&self, name: &str, count: u16) -> Result<()> {
        self.await_end(name, |it| {
            it.ordinal >= count && it.service_state() != ServiceState::Stopped
        })
        .await
    }

    /// Waits until no instance of this name is left that `must_end`.
    async fn await_end(&self, name: &str, must_end: impl Fn(&InstanceView) -> bool) -> Result<()> {
        let begun = Instant::now();
        loop {
            let Some(it) = self.instances_of(name).await?.into_iter().find(&must_end) else {
                return Ok(());
            };
            self.report(Progress::Instance(&it));
            // Before that, the order may not have reached this board yet.
            if begun.elapsed() > REMOVE_WAIT {
                if !matches!(it.service_state(), ServiceState::Removing | ServiceState::Stopping) {
                    return Ok(());
                }
                let nodes = self.board.status().await?.nodes;
                let is_up = nodes
                    .iter()
                    .any(|node| node.name == it.active && node.board_state() == BoardState::Up);
                if !is_up || begun.elapsed() > GRACE_WAIT {
                    return Err(Error::Removing { name: it.instance, why: it.why });
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
