//! The wait at the end of each command that changes data: until that data is durable, and the standby has confirmed it.

use std::time::Duration;

use hedgerow_core::interface::io::{InstanceView, ReplyError};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;

use super::{Channel, Error, Orders, Progress, Result, Started};
use crate::remote::confirm::{Confirmed, NOT_COPIED, Report, Request};
use crate::remote::pipe::{Pipe, error};

/// The first wire version with `Verb::Confirm`.
const WIRE_CONFIRMS: u16 = 5;
/// The major and minor number of the first release with that wire version.
const RELEASE_CONFIRMS: (u32, u32) = (0, 4);
/// How long a confirmed copy may take to show in the placement table.
const READY_WAIT: Duration = Duration::from_secs(2);

/// The first answer of an active.
enum Asked {
    Works(Channel),
    Done(Confirmed),
}

impl Orders {
    /// Waits until the present data of a service, or of an instance such as `web.2`, is synced on its board and confirmed
    /// by its standby. The service may run or be stopped. There is no time limit while a copy is in progress.
    ///
    /// A board that is down is not awaited. That is a warning and no error, so that an operator can still stop and
    /// repair services. If the instance may continue without the data, [`Confirmed::doubt`] says so too.
    ///
    /// # Errors
    /// The data cannot be synced or captured, or its copy makes no progress (code `not-copied`).
    pub async fn confirm_data(&self, name: &str) -> Result<Vec<Confirmed>> {
        let mut all = Vec::new();
        for view in self.instances_of(name).await? {
            if !view.is_everywhere() && view.service_state() != ServiceState::Removing {
                let asked = self.ask_to_confirm(&view, Request::default()).await?;
                all.push(self.await_confirmation(&view, asked).await?);
            }
        }
        Ok(all)
    }

    /// As [`Orders::confirm_data`], for a service that has just started. Returns the service as it is after that wait.
    pub(super) async fn confirm_start(&self, name: &str, started: Started) -> Result<Started> {
        let is_copied = self.confirm_data(name).await?.iter().any(|it| it.standby.is_some());
        let (view, _) = self.wait(name, READY_WAIT, |it| it.ready || !is_copied).await?;
        Ok(view.map_or(started, |it| Started::Running(it.into())))
    }

    /// Keeps the present state of an instance, and waits as [`Orders::confirm_data`] does.
    ///
    /// # Errors
    /// As there; or the master refuses the order.
    pub async fn checkpoint(&self, name: &Name) -> Result<Confirmed> {
        let order = Action::Checkpoint(name.clone());
        let Some(view) = self.instances_of(name).await?.into_iter().next() else {
            return self.order(order).await.map(|_| Confirmed::default());
        };
        // The master answers before the active has the order. So the active must already wait for it.
        let asked = self.ask_to_confirm(&view, Request { awaits_checkpoint: true }).await;
        self.order(order).await?;
        self.await_confirmation(&view, asked?).await
    }

    async fn ask_to_confirm(&self, view: &InstanceView, request: Request) -> Result<Asked> {
        let status = self.board.status().await?;
        let active = status.nodes.iter().find(|it| {
            view.boards.first().map_or(it.name == view.active, |id| *id == it.node)
                && matches!(it.board_state(), BoardState::Up | BoardState::Suspect)
        });
        let Some(active) = active else {
            let doubt = Some(format!("its board {} is not up", view.active));
            return Ok(Asked::Done(Confirmed { doubt, ..Confirmed::default() }));
        };
        let first = match self.task_for(active.node, &view.instance, Verb::Confirm, &request).await
        {
            Ok(Ok(it)) => Pipe::of_asker(&it).expect_json().await.map(|report| (report, it)),
            Ok(Err(why)) => Err(why),
            Err(why) => Err(error(NOT_COPIED, why)),
        };
        match first {
            Ok((Report::Waiting(_), channel)) => Ok(Asked::Works(channel)),
            Ok((Report::Done(confirmed), _)) => Ok(Asked::Done(confirmed)),
            Err(_) if is_before_wire_5(status.wire, &active.version) => {
                // That board copies the data as usual. A doubt would fail each `cp` until it is updated.
                self.warn_unconfirmed(
                    view,
                    &format!("its board {} runs an older release", view.active),
                );
                Ok(Asked::Done(Confirmed::default()))
            }
            Err(why) => Err(not_confirmed(view, &why)),
        }
    }

    async fn await_confirmation(&self, view: &InstanceView, asked: Asked) -> Result<Confirmed> {
        let (mut shown, mut step) = (String::new(), None);
        let mut confirmed = match asked {
            Asked::Done(confirmed) => confirmed,
            Asked::Works(channel) => loop {
                let report = Pipe::of_asker(&channel).expect_json().await;
                match report.map_err(|why| not_confirmed(view, &why))? {
                    Report::Done(confirmed) => break confirmed,
                    Report::Waiting(text) if text == shown => {}
                    Report::Waiting(text) => {
                        drop(step.take());
                        step = Some(self.step(Progress::Began(&clean(&text))));
                        shown = text;
                    }
                }
            },
        };
        drop(step);
        // The active names no epoch for an instance without a state folder.
        let has_data = confirmed.epoch != 0;
        let Confirmed { instance, epoch, standby, checkpoint, doubt } = &mut confirmed;
        (*instance, *epoch) = (view.instance.clone(), view.epoch.max(*epoch));
        for text in [standby, checkpoint, &mut *doubt].into_iter().flatten() {
            *text = clean(text);
        }
        let warning = match doubt.clone() {
            None if has_data && confirmed.standby.is_none() => self.absent_standby(view).await,
            doubt => doubt,
        };
        if let Some(why) = warning {
            self.warn_unconfirmed(view, &why);
        }
        Ok(confirmed)
    }

    fn warn_unconfirmed(&self, view: &InstanceView, why: &str) {
        let text = format!("the newest data of {} is not confirmed: {why}", view.instance);
        self.report(Progress::Warning(&text));
    }

    /// Says that the standby is not up. The active has no doubt about such a standby once it may no longer take over.
    async fn absent_standby(&self, view: &InstanceView) -> Option<String> {
        let standby = view.standby.as_ref()?;
        let nodes = self.board.status().await.ok()?.nodes;
        let is_up =
            nodes.iter().any(|it| it.name == *standby && it.board_state() == BoardState::Up);
        (!is_up).then(|| format!("its standby {standby} is not up"))
    }
}

/// Whether a board of this release lacks the tasks of wire version 5. The wire version of the mesh only says that some
/// board does.
pub(super) fn is_before_wire_5(mesh_wire: u16, release: &str) -> bool {
    let mut numbers = release.split('.').map_while(|it| it.parse::<u32>().ok());
    let release = numbers.next().zip(numbers.next());
    mesh_wire < WIRE_CONFIRMS && release.is_some_and(|it| it < RELEASE_CONFIRMS)
}

fn not_confirmed(view: &InstanceView, why: &ReplyError) -> Error {
    let InstanceView { instance, active, .. } = view;
    let message = format!(
        "the command was accepted, but the newest data of {instance} on {active} is not confirmed: {}",
        why.message
    );
    Error::Refused(error(NOT_COPIED, message))
}

#[cfg(test)]
mod tests {
    use super::is_before_wire_5;

    #[test]
    fn a_new_board_in_a_mixed_mesh_does_not_count_as_old() {
        assert!(is_before_wire_5(4, "0.3.1"));
        assert!(!is_before_wire_5(5, "0.3.1"));
        for release in ["0.4.0", "0.10.0", "1.0.0", ""] {
            assert!(!is_before_wire_5(4, release), "{release}");
        }
    }
}
