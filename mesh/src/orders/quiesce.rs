//! Lets instances save their data before an order replaces it, so that a restore or a rollback can be undone completely.

use futures::future::join_all;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;

use super::{Progress, Session};
use crate::remote::Channel;
use crate::remote::pipe::Pipe;
use crate::remote::reset::Request;

/// The instances stay stopped until they get a new epoch, or until shortly after this is dropped.
#[must_use]
pub(super) struct Quiesced {
    _tasks: Vec<Channel>,
}

/// Stops those of these instances gracefully that run. A failure is only a warning, because a restore must work in an emergency.
/// `state` is a state that the order needs on the active.
pub(super) async fn quiesce(
    session: &Session,
    views: &[InstanceView],
    state: Option<CheckpointId>,
) -> Quiesced {
    let runs = |it: &&InstanceView| it.service_state() == ServiceState::Running && it.job.is_none();
    let stops = views.iter().filter(runs).map(|view| stop(session, view, state));
    Quiesced { _tasks: join_all(stops).await.into_iter().flatten().collect() }
}

async fn stop(
    session: &Session,
    view: &InstanceView,
    state: Option<CheckpointId>,
) -> Option<Channel> {
    let name = &view.instance;
    let _step = session.step(Progress::Began(&format!("{name} saves its data and stops")));
    let begun =
        session.task_for(*view.boards.first()?, name, Verb::Reset, &Request::Quiesce(state)).await;
    let why = match begun {
        Ok(Ok(channel)) => {
            match Pipe::of_asker(&channel).without_work_limit().expect_json().await {
                Ok(()) => return Some(channel),
                Err(error) => error.message,
            }
        }
        Ok(Err(error)) => error.message,
        Err(error) => error.to_string(),
    };

    session.warn(&format!(
        "{name} could not be stopped first, so the files that are set aside lack what it has only in its memory: {}",
        clean(&why)
    ));
    None
}
