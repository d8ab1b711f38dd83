//! `rollback --with-data`, and what other orders say about the [states from before updates](hedgerow_copies::worker::undo).

use std::time::Duration;

use futures::future::join_all;
use hedgerow_copies::kept::undo_list::{UndoState, days_of};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;
use tokio::time::timeout;

use super::confirm::is_before_wire_5;
use super::trial::writable_local_paths;
use super::{Error, Orders, Progress, Result, Revision, Run, Started};
use crate::remote::pipe::{NO_STATE, Pipe};
use crate::remote::service_task;
use crate::remote::undo::{LIST_TIMEOUT, Listing, Question};

/// How long a board may take for a listing on which a rollback depends.
const REQUIRED_LIST_TIMEOUT: Duration = Duration::from_secs(30);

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
        let states = self.checked_states(&views, all, &target).await?;
        for InstanceView { instance, .. } in surplus {
            self.report(Progress::Warning(&format!(
                "{instance} is scaled away, so it keeps its present data. `{} states {instance}` lists its older states",
                self.program
            )));
        }
        for path in writable_local_paths(&target.spec) {
            self.report(Progress::Warning(&format!(
                "the local path {path} is in no state, so it keeps its present files"
            )));
        }
        let run = Run::of_revision(target, format!("rollback to {revision} with data"));
        let newest = async |index: usize| {
            Some(self.copies_of(&views[index], all, history.current()?).await.first()?.1.id)
        };
        let mut before = Vec::new();
        for index in 0..views.len() {
            before.push(newest(index).await);
        }
        self.forget_downloads(service);
        let started = self.run_with_states(run, states).await?;
        // The way back needs a state of each shard.
        let mut is_kept = true;
        for (index, before) in before.into_iter().enumerate() {
            is_kept &= newest(index).await.is_some_and(|id| Some(id) != before);
        }
        let newer = history.current().filter(|_| is_kept).map(|it| it.number);
        Ok(Undone { revision, newer, started })
    }

    /// Completes the result of an update. A version that fails gets the command that undoes it.
    pub(super) async fn with_undo_advice<T>(
        &self,
        spec: &ServiceSpec,
        mut started: Result<T>,
    ) -> Result<T> {
        let name = &spec.name;
        match &mut started {
            Err(Error::NotRunning { message, .. }) => {
                let first = self.find(name).await.ok().flatten().filter(|it| it.update.is_none());
                let advice = self.ask_active(first.as_ref(), true).await.and_then(|it| it.advice);
                // The message may quote the status of the instance, which has the advice too.
                if let Some(advice) =
                    advice.filter(|_| !message.contains(&format!(" rollback {name} ")))
                {
                    *message += &format!("; {}", advice.text(&self.program, name));
                }
            }
            Ok(_) if spec.state.is_some() && days_of(spec) > 0 => {
                for view in self.instances_of(name).await.unwrap_or_default() {
                    if let Some(why) =
                        self.ask_active(Some(&view), false).await.and_then(|it| it.fault)
                    {
                        self.report(Progress::Warning(&format!(
                            "{} could not keep the data of {} from before its last update, so `rollback --with-data` \
                             cannot undo that update: {}",
                            view.active,
                            view.instance,
                            clean(&why)
                        )));
                    }
                }
            }
            _ => {}
        }
        started
    }

    /// Tells the operator of a plain rollback that the data could go back too.
    pub(super) async fn mention_data(&self, all: &[Revision], target: &Revision) {
        let (Revision { service, number, .. }, program) = (target, &self.program);
        let Ok(Some(first)) = self.find(service).await else { return };
        if self.copies_of(&first, all, target).await.iter().any(|(_, it)| !it.is_empty) {
            self.report(Progress::Note(&format!(
                "Revision {number} gets the data as the newer version has left it. To return to its own data, use \
                 `{program} rollback {service} {number} --with-data`."
            )));
        }
    }

    /// The state of `target` for each of these instances that has run another version since. A board has read all of it.
    async fn checked_states(
        &self,
        views: &[InstanceView],
        all: &[Revision],
        target: &Revision,
    ) -> Result<Vec<(u16, CheckpointId)>> {
        let (Revision { service, number, .. }, program) = (target, &self.program);
        let refused = |name: &str, why: &str| {
            let message = format!(
                "the data of {name} from revision {number} {why}, so nothing was changed. `{program} states {name}` lists \
                 what is kept. Without `--with-data`, the revision runs on the present data"
            );
            Error::refused(NO_STATE, message)
        };
        let missing = "is on no board that answers";
        let _step = self.step(Progress::Began(&format!("checking the data of revision {number}")));
        let (mut states, mut unchanged) = (Vec::new(), Vec::new());
        for view in views {
            let name = &*view.instance;
            let (listed, is_complete) = self.required_listings(view).await?;
            let copies = last_copies(listed, all, target);
            // A rolling update may have halted before this instance.
            if is_complete
                && copies.is_empty()
                && view.spec.map_or(!view.current, |it| it == target.digest)
            {
                unchanged.push(name);
                continue;
            }
            let mut found = Err(refused(name, missing));
            for (board, state) in copies {
                let checked = self.check_copy(board, name, state.id).await;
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
            self.report(Progress::Note(&format!(
                "{name} has that version already, and keeps its data."
            )));
        }
        Ok(states)
    }

    /// The undo states of an instance, those of the active first, and whether all its boards were asked. Each board must
    /// answer, except for a standby that is down and a board whose release keeps no such states.
    async fn required_listings(
        &self,
        view: &InstanceView,
    ) -> Result<(Vec<(NodeId, UndoState)>, bool)> {
        let (status, name) = (self.board.status().await?, &view.instance);
        let (mut copies, mut is_complete) = (Vec::new(), true);
        for (index, board) in view.boards.iter().enumerate() {
            let node = status.nodes.iter().find(|it| it.node == *board);
            if node.is_some_and(|it| is_before_wire_5(status.wire, &it.version)) {
                continue;
            }
            let board_name = node.map_or("a board", |it| it.name.as_str());
            let is_up = node
                .is_some_and(|it| matches!(it.board_state(), BoardState::Up | BoardState::Suspect));
            if index > 0 && !is_up {
                self.report(Progress::Warning(&format!(
                    "{board_name} is not up, and may have a later state of {name}"
                )));
                is_complete = false;
                continue;
            }
            let asked = timeout(REQUIRED_LIST_TIMEOUT, self.read_listing(*board, name, false));
            let why = match asked.await.ok().flatten() {
                Some(listing) if listing.is_unreadable => clean(&listing.fault.unwrap_or_default()),
                Some(listing) => {
                    copies.extend(listing.states.into_iter().map(|it| (*board, it)));
                    continue;
                }
                None => "it does not answer. Try again".to_owned(),
            };
            let message = format!(
                "{board_name} has not listed the states of {name}, so nothing was changed: {why}"
            );
            return Err(Error::refused(NO_STATE, message));
        }
        Ok((copies, is_complete))
    }

    /// The copies of the last state of a revision, that of the active first. Only for hints: a slow board is left out.
    async fn copies_of(
        &self,
        view: &InstanceView,
        all: &[Revision],
        target: &Revision,
    ) -> Vec<(NodeId, UndoState)> {
        if target.spec.state.is_none() {
            return Vec::new();
        }
        let asked =
            join_all(view.boards.iter().map(|board| self.listing(*board, &view.instance, false)));
        let mut copies = Vec::new();
        for (board, listing) in view.boards.iter().zip(asked.await) {
            copies.extend(listing.unwrap_or_default().states.into_iter().map(|it| (*board, it)));
        }
        last_copies(copies, all, target)
    }

    async fn check_copy(&self, board: NodeId, instance: &str, id: CheckpointId) -> Result<()> {
        let task = service_task(instance, Verb::CheckUndo, &id).map_err(Error::Refused)?;
        let channel = self.begin(board, task).await?;
        let answer = Pipe::of_asker(&channel).without_work_limit().expect_json();
        self.showing_progress(board, instance, answer).await.map_err(Error::Refused)
    }

    async fn ask_active(&self, view: Option<&InstanceView>, wants_advice: bool) -> Option<Listing> {
        self.listing(*view?.boards.first()?, &view?.instance, wants_advice).await
    }

    async fn listing(&self, board: NodeId, instance: &str, wants_advice: bool) -> Option<Listing> {
        timeout(LIST_TIMEOUT, self.read_listing(board, instance, wants_advice)).await.ok()?
    }

    /// The caller limits the time.
    async fn read_listing(
        &self,
        board: NodeId,
        instance: &str,
        wants_advice: bool,
    ) -> Option<Listing> {
        let task =
            service_task(instance, Verb::ListUndo, &Question { wants_advice, wants_space: false })
                .ok()?;
        Listing::read(&self.begin(board, task).await.ok()?).await
    }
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
