//! `stop`, `rm` and `failover`: orders about a service that exists, and the wait for their effect.

use std::time::{Duration, Instant};

use hedgerow_core::service::order::{Action, Pace};
use hedgerow_core::trust::record::Name;
use tokio::time::sleep;

use super::{Error, LOOK_AGAIN, Orders, Progress, Result, everywhere};

/// How long `failover` waits until this board knows the new active.
const MOVE_WAIT: Duration = Duration::from_secs(3);
/// How long `rm` waits until the service is gone. After that it says what the mesh waits for.
const REMOVE_WAIT: Duration = Duration::from_secs(15);
/// How long `stop` and `rm` wait while the board of the service is up: more than the longest grace period.
const GRACE_WAIT: Duration = Duration::from_secs(630);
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
    /// Stops a service. Its state is kept.
    ///
    /// # Errors
    /// There is no such service, this folder has no operator's key, or the master refuses.
    pub async fn stop(&self, name: &Name) -> Result<Stopped> {
        if everywhere::stop(self, name).await? {
            return Ok(Stopped::Everywhere);
        }
        self.order(Action::Stop(name.clone())).await?;
        let _step = self.step(Progress::Began(&format!("{name} ends")));
        self.wait(name, STOP_WAIT, |it| matches!(it.state, "stopping" | "stopped")).await?;
        let (last, _) = self.wait(name, GRACE_WAIT, |it| it.state != "stopping").await?;
        let stopped = last.is_some_and(|it| it.state == "stopped");
        Ok(if stopped { Stopped::Done } else { Stopped::Pending })
    }

    /// Stops a service and removes it from the mesh. With `force`, the master does not wait for its boards.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or the service is not gone after some seconds, with the reason.
    pub async fn remove(&self, name: &Name, force: bool) -> Result<Stopped> {
        if everywhere::stop(self, name).await? {
            return Ok(Stopped::Everywhere);
        }
        self.order(Action::Remove { service: name.clone(), force }).await?;
        let begun = Instant::now();
        loop {
            match self.find(name).await? {
                Some(it) if it.state == "removing" && begun.elapsed() > REMOVE_WAIT => {
                    let nodes = self.board.status().await?.nodes;
                    let is_up =
                        nodes.iter().any(|node| node.name == it.active && node.state == "up");
                    if !is_up || begun.elapsed() > GRACE_WAIT {
                        return Err(Error::Removing { name: name.to_string(), why: it.why });
                    }
                }
                // The order may not have reached this board yet.
                Some(_) if begun.elapsed() <= REMOVE_WAIT => {}
                _ => return Ok(Stopped::Done),
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Moves a service to its standby. Returns the name of that board, if this board learns it in time.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or no standby is ready to take over.
    pub async fn move_to_standby(&self, name: &Name) -> Result<Option<String>> {
        self.move_at(Pace::Graceful, name).await
    }

    /// [`Orders::move_to_standby`] at that pace.
    ///
    /// # Errors
    /// As there.
    pub async fn move_at(&self, pace: Pace, name: &Name) -> Result<Option<String>> {
        let before = self.active_of(name).await?;
        let _step = self.step(Progress::Began(&format!("{name} ends, and moves to its standby")));
        self.order_at(pace, Action::Move(name.clone())).await?;
        let begun = Instant::now();
        let mut to = self.active_of(name).await?;
        // Another board has decided, so this board may know the result a moment later.
        while to == before && begun.elapsed() < MOVE_WAIT {
            sleep(LOOK_AGAIN).await;
            to = self.active_of(name).await?;
        }
        Ok(if to == before { None } else { to })
    }

    /// The board that runs a service, as this board knows it.
    async fn active_of(&self, name: &str) -> Result<Option<String>> {
        Ok(self.find(name).await?.map(|it| it.active))
    }
}
