//! `failover` and `rebalance`: orders that move an instance to another board.

use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, MoveView};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::{Action, Pace};
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_PLACES;
use tokio::time::sleep;

use crate::orders::follow::{IMAGES_WAIT, STEADY_POLLS};
use crate::orders::{Error, Orders, POLL_INTERVAL, Progress, Result};

/// How long `failover` waits until this board knows the new active.
const MOVE_WAIT: Duration = Duration::from_secs(3);

impl Orders {
    /// Moves a service to its standby. Returns the name of that board, if this board learns it in time.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or no standby is ready to take over.
    pub async fn move_to_standby(&self, name: &Name) -> Result<Option<String>> {
        self.move_at(Pace::Graceful, name).await
    }

    /// As [`Orders::move_to_standby`]. `pace` says whether the service is stopped gracefully or killed.
    ///
    /// # Errors
    /// As for `move_to_standby`.
    pub async fn move_at(&self, pace: Pace, name: &Name) -> Result<Option<String>> {
        let active = async || Ok::<_, Error>(self.first_of(name).await?.map(|it| it.active));
        let before = active().await?;
        let _step =
            self.session.step(Progress::Began(&format!("{name} ends, and moves to its standby")));
        self.session.signer().order_at(pace, Action::Move(name.clone())).await?;
        let begun = Instant::now();
        let mut to = active().await?;
        // Another board has decided, so this board may know the result a moment later.
        while to == before && begun.elapsed() < MOVE_WAIT {
            sleep(POLL_INTERVAL).await;
            to = active().await?;
        }
        Ok(if to == before { None } else { to })
    }

    /// Moves an instance to this board, which gets a copy of its state first. Waits until it serves there. The name of a
    /// service means its first instance.
    ///
    /// # Errors
    /// As for [`Orders::stop`]; or the board does not fit, or the instance does not run there.
    pub async fn move_to(&self, pace: Pace, name: &Name, to: NodeId) -> Result<InstanceView> {
        self.session.require_wire(WIRE_PLACES, "move a service to a chosen board").await?;
        let nodes = self.session.board.status().await?.nodes;
        let board = nodes.into_iter().find(|it| it.node == to).map_or(to.short(), |it| it.name);
        let before = self.first_of(name).await?;
        let _step = self.session.step(Progress::Began(&format!("{name} moves to {board}")));
        self.session.signer().order_at(pace, Action::MoveTo { service: name.clone(), to }).await?;
        let had_endpoints = before.as_ref().is_some_and(|it| !it.endpoints.is_empty());
        let instance = before.map_or(name.to_string(), |it| it.instance);
        let (begun, mut polls) = (Instant::now(), 0);
        let waited = self.session.wait(&instance, IMAGES_WAIT, |it| {
            self.session.report(Progress::Instance(it));
            let is_there = it.active == board;
            let serves = it.is_up() && !(had_endpoints && it.endpoints.is_empty());
            polls = if is_there && serves { polls + 1 } else { 0 };
            let is_lost = !is_there
                || it.failing
                || !(it.is_up()
                    || matches!(it.service_state(), ServiceState::Starting | ServiceState::Paused));
            polls >= STEADY_POLLS || is_lost && begun.elapsed() > MOVE_WAIT
        });
        match waited.await? {
            Some(it) if polls > 0 => Ok(it),
            other => {
                let message = format!(
                    "{name} was handed over to {board}, but does not run there; `{} why {instance}` says more",
                    self.session.program
                );
                Err(Error::NotRunning { message, instance: other.map(Box::new) })
            }
        }
    }

    /// The moves that would spread the services better, in their order. Nothing moves: give each one to [`Orders::move_to`].
    ///
    /// # Errors
    /// The board or the master does not answer, or the mesh has older boards.
    pub async fn plan_moves(&self) -> Result<Vec<MoveView>> {
        self.session.require_wire(WIRE_PLACES, "plan moves").await?;
        self.session.board.moves().await
    }

    async fn first_of(&self, name: &str) -> Result<Option<InstanceView>> {
        Ok(self.instances_of(name).await?.into_iter().next())
    }
}
