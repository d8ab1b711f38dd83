//! Finds and checks the [states from before updates](hedgerow_copies::worker::undo), for `rollback --with-data` and for the
//! advice of other orders.

use std::time::Duration;

use futures::future::join_all;
use hedgerow_copies::kept::undo_list::{UndoState, days_of};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;
use tokio::time::timeout;

use super::board::is_reachable;
use super::confirm::is_before_wire_5;
use super::{Error, Progress, Result, Revision, Session, progress};
use crate::remote::pipe::{NO_STATE, Pipe};
use crate::remote::service_task;
use crate::remote::undo::{LIST_TIMEOUT, Listing, Question};

/// How long a board may take for a listing on which a rollback depends.
const REQUIRED_LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Completes the result of an update. A version that fails gets the command that undoes it.
pub(super) async fn with_undo_advice<T>(
    session: &Session,
    spec: &ServiceSpec,
    mut started: Result<T>,
) -> Result<T> {
    let name = &spec.name;
    match &mut started {
        Err(Error::NotRunning { message, .. }) => {
            let first = session.find(name).await.ok().flatten().filter(|it| it.update.is_none());
            let Some(first) = first else { return started };
            let advice = ask_active(session, &first, true).await.and_then(|listing| listing.advice);
            // The message may quote the status of the instance, which has the advice too.
            let has_advice = message.contains(&format!(" rollback {name} "));
            if let Some(advice) = advice.filter(|_| !has_advice) {
                *message += &format!("; {}", advice.text(&session.program, name));
            }
        }
        Ok(_) if spec.state.is_some() && days_of(spec) > 0 => {
            for view in session.instances_of(name).await.unwrap_or_default() {
                if let Some(why) = ask_active(session, &view, false).await.and_then(|it| it.fault) {
                    session.warn(&format!(
                        "{} could not keep the data of {} from before its last update, so `rollback --with-data` \
                         cannot undo that update: {}",
                        view.active,
                        view.instance,
                        clean(&why)
                    ));
                }
            }
        }
        _ => {}
    }
    started
}

/// Tells the operator of a plain rollback that the data could go back too.
pub(super) async fn mention_data(session: &Session, all: &[Revision], target: &Revision) {
    let (Revision { service, number, .. }, program) = (target, &session.program);
    let Ok(Some(first)) = session.find(service).await else { return };
    if copies_of(session, &first, all, target).await.iter().any(|(_, it)| !it.is_empty) {
        session.note(&format!(
            "Revision {number} gets the data as the newer version has left it. To return to its own data, use \
             `{program} rollback {service} {number} --with-data`."
        ));
    }
}

/// The state of `target` for each of these instances that has run another version since. A board has read all of it.
pub(super) async fn checked_states(
    session: &Session,
    views: &[InstanceView],
    all: &[Revision],
    target: &Revision,
) -> Result<Vec<(u16, CheckpointId)>> {
    let (Revision { service, number, .. }, program) = (target, &session.program);
    let refused = |name: &str, why: &str| {
        let message = format!(
            "the data of {name} from revision {number} {why}, so nothing was changed. `{program} states {name}` lists \
             what is kept. Without `--with-data`, the revision runs on the present data"
        );
        Error::refused(NO_STATE, message)
    };
    let missing = "is on no board that answers";
    let _step = session.step(Progress::Began(&format!("checking the data of revision {number}")));
    let (mut states, mut unchanged) = (Vec::new(), Vec::new());
    for view in views {
        let name = &*view.instance;
        let (listed, is_complete) = required_listings(session, view).await?;
        let copies = last_copies(listed, all, target);
        // A rolling update may have halted before this instance.
        let runs_target = view.spec.map_or(!view.current, |digest| digest == target.digest);
        if is_complete && copies.is_empty() && runs_target {
            unchanged.push(name);
            continue;
        }
        let mut found = Err(refused(name, missing));
        for (board, state) in copies {
            let checked = check_copy(session, board, name, state.id).await;
            found = checked
                .map(|()| state.id)
                .map_err(|why| refused(name, &format!("cannot be read ({why})")));
            if found.is_ok() {
                break;
            }
        }
        states.push((view.ordinal, found?));
    }
    if states.is_empty() {
        return Err(refused(service, missing));
    }
    for name in unchanged {
        session.note(&format!("{name} has that version already, and keeps its data."));
    }
    Ok(states)
}

/// The undo states of an instance, those of the active first, and whether all its boards were asked. Each board must
/// answer, except for a standby that is down or lacks its disk, and a board whose release keeps no such states.
async fn required_listings(
    session: &Session,
    view: &InstanceView,
) -> Result<(Vec<(NodeId, UndoState)>, bool)> {
    let (status, name) = (session.board.status().await?, &view.instance);
    let (mut copies, mut is_complete) = (Vec::new(), true);
    for (index, board) in view.boards.iter().enumerate() {
        let node = status.nodes.iter().find(|it| it.node == *board);
        if node.is_some_and(|it| is_before_wire_5(status.wire, &it.version)) {
            continue;
        }
        let board_name = node.map_or("a board", |it| it.name.as_str());
        let is_up = node.is_some_and(is_reachable);
        if index > 0 && !is_up {
            session
                .warn(&format!("{board_name} is not up, and may have a later snapshot of {name}"));
            is_complete = false;
            continue;
        }
        let asked = timeout(REQUIRED_LIST_TIMEOUT, read_listing(session, *board, name, false));
        let why = match asked.await.ok().flatten() {
            Some(listing) if listing.lacks_disk && index > 0 => {
                session.warn(&format!(
                    "{board_name} lacks its disk, which may have a later snapshot of {name}"
                ));
                is_complete = false;
                continue;
            }
            Some(listing) if listing.lacks_disk => "its disk is missing".to_owned(),
            Some(listing) if listing.is_unreadable => clean(&listing.fault.unwrap_or_default()),
            Some(listing) => {
                copies.extend(listing.states.into_iter().map(|it| (*board, it)));
                continue;
            }
            None => "it does not answer. Try again".to_owned(),
        };
        let message = format!(
            "{board_name} has not listed the snapshots of {name}, so nothing was changed: {why}"
        );
        return Err(Error::refused(NO_STATE, message));
    }
    Ok((copies, is_complete))
}

/// The copies of the last state of a revision, that of the active first. Only for hints: a slow board is left out.
pub(super) async fn copies_of(
    session: &Session,
    view: &InstanceView,
    all: &[Revision],
    target: &Revision,
) -> Vec<(NodeId, UndoState)> {
    if target.spec.state.is_none() {
        return Vec::new();
    }

    let ask = |board| timeout(LIST_TIMEOUT, read_listing(session, board, &view.instance, false));
    let asked = join_all(view.boards.iter().copied().map(ask));
    let mut copies = Vec::new();
    for (board, listing) in view.boards.iter().zip(asked.await) {
        let states = listing.ok().flatten().unwrap_or_default().states;
        copies.extend(states.into_iter().map(|state| (*board, state)));
    }
    last_copies(copies, all, target)
}

async fn check_copy(
    session: &Session,
    board: NodeId,
    instance: &str,
    id: CheckpointId,
) -> Result<()> {
    let task = service_task(instance, Verb::CheckUndo, &id).map_err(Error::Refused)?;
    let channel = session.begin(board, task).await?;
    let answer = Pipe::of_asker(&channel).without_work_limit().expect_json();
    progress::showing_progress(session, board, instance, answer).await.map_err(Error::Refused)
}

/// What the active of an instance lists. None: it does not answer soon.
async fn ask_active(session: &Session, view: &InstanceView, wants_advice: bool) -> Option<Listing> {
    let listing = read_listing(session, *view.boards.first()?, &view.instance, wants_advice);
    timeout(LIST_TIMEOUT, listing).await.ok()?
}

/// The caller limits the time.
async fn read_listing(
    session: &Session,
    board: NodeId,
    instance: &str,
    wants_advice: bool,
) -> Option<Listing> {
    let question = Question { wants_advice, wants_space: false };
    let task = service_task(instance, Verb::ListUndo, &question).ok()?;
    Listing::read(&session.begin(board, task).await.ok()?).await
}

/// Those of `copies` that hold the last state of `target`.
fn last_copies(
    mut copies: Vec<(NodeId, UndoState)>,
    all: &[Revision],
    target: &Revision,
) -> Vec<(NodeId, UndoState)> {
    copies.retain(|(_, state)| is_of(state, all, target));
    let last = copies.iter().map(|(_, it)| *it).max_by_key(UndoState::order);
    copies.retain(|(_, state)| last.is_some_and(|last| last.id == state.id));
    copies
}

/// Whether a state is from the end of `target`. The same version may have run again later, on newer data.
fn is_of(state: &UndoState, all: &[Revision], target: &Revision) -> bool {
    let before = |it: &&Revision| Revision::numbered(all, it.previous.filter(|n| *n < it.number)?);
    state.version == target.digest
        && state.revision.is_none_or(|last| {
            std::iter::successors(Revision::numbered(all, last), before)
                .take_while(|it| it.digest == target.digest)
                .any(|it| it.number == target.number)
        })
}
