//! The wait at the end of each command that changes data: until that data is durable, and the standby has confirmed it.

use std::time::Duration;

use hedgerow_copies::state::parse_state;
use hedgerow_core::interface::io::{InstanceView, ReplyError};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_CONFIRMS;
use hedgerow_core::words::plain::clean;

use super::board::{find_up, is_reachable};
use super::states::is_active_of;
use super::{Error, Progress, Result, Session, Started};
use crate::remote::Channel;
use crate::remote::confirm::{Confirmed, NOT_COPIED, Report, Request};
use crate::remote::pipe::{Pipe, error};

/// The major and minor number of the first release with that wire version.
const RELEASE_CONFIRMS: (u32, u32) = (0, 4);
/// How long a confirmed copy may take to show in the placement table.
const READY_WAIT: Duration = Duration::from_secs(2);

/// The first answer of an active.
pub(super) enum Asked {
    Works(Channel),
    Done(Confirmed),
}

/// Waits until the present data of each instance with this name is synced, and confirmed by its standby.
pub(super) async fn confirm_data(session: &Session, name: &str) -> Result<Vec<Confirmed>> {
    let mut all = Vec::new();
    for view in session.instances_of(name).await? {
        if !view.is_everywhere() && view.service_state() != ServiceState::Removing {
            let asked = ask_to_confirm(session, &view, Request::default()).await?;
            all.push(await_confirmation(session, &view, asked).await?);
        }
    }
    Ok(all)
}

/// As [`confirm_data`], for a service that has just started. Returns the service as it is after that wait.
pub(super) async fn confirm_start(
    session: &Session,
    name: &str,
    started: Started,
) -> Result<Started> {
    let is_copied = confirm_data(session, name).await?.iter().any(|it| it.standby.is_some());
    let view = session.wait(name, READY_WAIT, |it| it.ready || !is_copied).await?;
    Ok(view.map_or(started, |it| Started::Running(it.into())))
}

pub(super) async fn ask_to_confirm(
    session: &Session,
    view: &InstanceView,
    request: Request,
) -> Result<Asked> {
    let status = session.board.status().await?;
    let active = status.nodes.iter().find(|board| is_active_of(view, board) && is_reachable(board));
    let Some(active) = active else {
        let doubt = Some(format!("its board {} is not up", view.active));
        return Ok(Asked::Done(Confirmed { doubt, ..Confirmed::default() }));
    };

    let first = session.first_answer(active.node, &view.instance, Verb::Confirm, &request).await;
    match first.unwrap_or_else(|why| Err(error(NOT_COPIED, why))) {
        Ok((Report::Waiting(_), channel)) => Ok(Asked::Works(channel)),
        Ok((Report::Done(confirmed), _)) => Ok(Asked::Done(confirmed)),
        Err(_) if is_before_wire_5(status.wire, &active.version) => {
            // That board copies the data as usual. A doubt would fail each `cp` until it is updated.
            let why = format!("its board {} runs an older release", view.active);
            warn_unconfirmed(session, view, &why);
            Ok(Asked::Done(Confirmed::default()))
        }
        Err(why) => Err(not_confirmed(view, &why)),
    }
}

pub(super) async fn await_confirmation(
    session: &Session,
    view: &InstanceView,
    asked: Asked,
) -> Result<Confirmed> {
    // Each new reason for the wait is a step of its own.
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
                    step = Some(session.step(Progress::Began(&clean(&text))));
                    shown = text;
                }
            }
        },
    };
    drop(step);

    // The active names no epoch for an instance without a state folder.
    let has_data = confirmed.epoch != 0;
    let Confirmed { instance, epoch, standby, checkpoint, doubt } = &mut confirmed;
    instance.clone_from(&view.instance);
    *epoch = view.epoch.max(*epoch);
    // These texts come from another board, and go to a terminal.
    for text in [standby, checkpoint, &mut *doubt].into_iter().flatten() {
        *text = clean(text);
    }

    let warning = match doubt.clone() {
        None if has_data && confirmed.standby.is_none() => absent_standby(session, view).await,
        doubt => doubt,
    };
    if let Some(why) = warning {
        warn_unconfirmed(session, view, &why);
    }
    Ok(confirmed)
}

/// Lets the board that has confirmed a checkpoint keep it, too. The error says why it does not.
pub(super) async fn pin_on_standby(
    session: &Session,
    confirmed: &Confirmed,
) -> std::result::Result<(), String> {
    let Confirmed { instance, standby: Some(standby), checkpoint: Some(state), .. } = confirmed
    else {
        return Ok(());
    };
    let nodes = session.board.status().await.map_err(|why| why.to_string())?.nodes;
    let board = find_up(&nodes, standby).ok_or_else(|| format!("{standby} is not up"))?;
    let state = parse_state(state).ok_or_else(|| format!("{state} is no snapshot"))?;

    let request = Request { awaits_checkpoint: false, pins: Some(state) };
    let answer =
        session.first_answer::<Report>(board.node, instance, Verb::Confirm, &request).await;
    let answer = answer.map_err(|why| why.to_string())?;
    answer.map(drop).map_err(|why| format!("{standby} cannot keep it: {}", clean(&why.message)))
}

fn warn_unconfirmed(session: &Session, view: &InstanceView, why: &str) {
    session.warn(&format!("the newest data of {} is not confirmed: {why}", view.instance));
}

/// Says that the standby is not up. The active has no doubt about such a standby once it may no longer take over.
async fn absent_standby(session: &Session, view: &InstanceView) -> Option<String> {
    let standby = view.standby.as_ref()?;
    let nodes = session.board.status().await.ok()?.nodes;
    find_up(&nodes, standby).is_none().then(|| format!("its standby {standby} is not up"))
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
