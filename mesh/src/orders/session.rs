//! What all parts of an order share: the way to the mesh, the way to the user, and the records in the data folder.
//!
//! Apart from the preview of a dry run, a session holds nothing about a single order. It knows none of the parts that borrow it.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::trust::remote::{DataTask, Task, Verb};
use hedgerow_core::wire::{WIRE_PLACES, WIRE_VERSION_MIN};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::operator::Signer;
use super::{Board, Error, POLL_INTERVAL, Preview, Result};
use crate::board::home::ORIGINS;
use crate::remote::pipe::Pipe;
use crate::remote::{Asker, Channel, pipe, service_task};

/// What happens during an order. At most one step is open at a time.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Progress<'a> {
    /// Something may not work as the user expects.
    Warning(&'a str),
    /// A remark for people.
    Note(&'a str),
    /// A step of unknown length begins.
    Began(&'a str),
    /// The state of the instance that the open step waits for.
    Instance(&'a InstanceView),
    /// A step begins that downloads the image of this name.
    Downloading(&'a str),
    /// How far the download is.
    Bytes {
        /// The bytes that are here.
        bytes: u64,
        /// The bytes of the image.
        of: u64,
    },
    /// The download has succeeded.
    Downloaded,
    /// The open step ends, with or without success.
    Ended,
}

/// The connection of one operator to one board.
#[derive(Clone)]
pub(super) struct Session {
    /// The data folder.
    pub(super) home: PathBuf,
    pub(super) board: Arc<dyn Board>,
    /// The first words of the commands that messages suggest.
    pub(super) program: String,
    pub(super) progress: Arc<dyn Fn(Progress<'_>) + Send + Sync>,
    /// Whether tasks are given in the name of the board, and not in that of the operator.
    pub(super) is_member: bool,
    /// If this is set, nothing is changed or stored, and what would happen is recorded here.
    pub(super) preview: Option<Arc<Mutex<Preview>>>,
}

/// An open step. Dropping it ends the step.
pub(super) struct Step<'a>(&'a Session);

/// Questions and orders to the mesh.
impl Session {
    pub(super) fn signer(&self) -> Signer<'_> {
        Signer { home: &self.home, board: &*self.board }
    }

    /// The wire version that all boards speak.
    pub(super) async fn wire(&self) -> Result<u16> {
        Ok(self.board.status().await?.wire)
    }

    /// After an update, the old program may still run here. It would reject an order that it cannot read as forged.
    pub(super) async fn require_wire(&self, wire: u16, cannot: &'static str) -> Result<()> {
        if wire > WIRE_VERSION_MIN && self.board.wire_max().await? < wire {
            return Err(Error::UpdateFirst { cannot });
        }
        Ok(())
    }

    /// Whether every board can read a specification with a placement.
    pub(super) async fn all_can_place(&self) -> Result<bool> {
        Ok(self.wire().await? >= WIRE_PLACES)
    }

    pub(super) async fn find(&self, name: &str) -> Result<Option<InstanceView>> {
        Ok(self.board.instances().await?.into_iter().find(|view| view.instance == name))
    }

    /// All instances of a service, or the one that a name such as `web.2` means.
    pub(super) async fn instances_of(&self, name: &str) -> Result<Vec<InstanceView>> {
        let all = self.board.instances().await?.into_iter();
        let (of_service, mut others): (Vec<_>, Vec<_>) = all.partition(|it| it.service() == name);
        others.retain(|view| format!("{}.{}", view.service(), view.ordinal) == name);
        Ok(if of_service.is_empty() { others } else { of_service })
    }

    /// All instances of a service. The name of an instance means none.
    pub(super) async fn views_of(&self, service: &str) -> Result<Vec<InstanceView>> {
        let mut all = self.board.instances().await?;
        all.retain(|view| view.service() == service);
        Ok(all)
    }

    /// Waits until the instance is as wanted, or until the time is over. Returns the instance as it is then.
    pub(super) async fn wait(
        &self,
        name: &str,
        time_limit: Duration,
        mut is_wanted: impl FnMut(&InstanceView) -> bool,
    ) -> Result<Option<InstanceView>> {
        let begun = Instant::now();
        loop {
            let found = self.find(name).await?;
            if found.as_ref().is_some_and(&mut is_wanted) || begun.elapsed() > time_limit {
                return Ok(found);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the witnesses from a list of members. They neither have nor take data.
    pub(super) async fn remove_witnesses(&self, nodes: &mut Vec<NodeView>) {
        let all = self.board.extended_nodes().await.unwrap_or_default();
        nodes.retain(|node| !all.iter().any(|it| it.witness && it.node == node.node));
    }

    /// Gives a board a task. The channel has its input and output.
    pub(super) async fn begin(&self, target: NodeId, task: Task) -> Result<Channel> {
        let asker = if self.is_member {
            Asker::Member
        } else {
            Asker::Operator(self.signer().operator().await?.into())
        };
        let channel = self.board.remote(target).await?;
        channel.begin(target, asker, task).await.map_err(Error::Refused)?;
        Ok(channel)
    }

    /// Gives a board a task about a service. The inner error is specific to that board, so another board may succeed.
    pub(super) async fn task_for(
        &self,
        board: NodeId,
        name: &str,
        verb: Verb,
        details: &impl Serialize,
    ) -> Result<pipe::Result<Channel>> {
        let task = service_task(name, verb, details).map_err(Error::Refused)?;
        match self.begin(board, task).await {
            Err(Error::Refused(error)) => Ok(Err(error)),
            begun => begun.map(Ok),
        }
    }

    /// As [`Self::task_for`], and reads the first answer of the board.
    pub(super) async fn first_answer<T: DeserializeOwned>(
        &self,
        board: NodeId,
        name: &str,
        verb: Verb,
        details: &impl Serialize,
    ) -> Result<pipe::Result<(T, Channel)>> {
        Ok(match self.task_for(board, name, verb, details).await? {
            Ok(channel) => Pipe::of_asker(&channel).expect_json().await.map(|it| (it, channel)),
            Err(error) => Err(error),
        })
    }

    /// Gives a board a task about its data, and waits for the answer.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        board: &NodeView,
        task: DataTask,
        wait: Duration,
    ) -> Result<T> {
        let answer = async {
            if board.me && !self.board.is_gateway() {
                return self.board.data(task).await;
            }
            self.begin(board.node, Task::Data(task)).await?.output().await.map_err(Error::Refused)
        };
        let answer = timeout(wait, answer).await;
        let answer =
            answer.map_err(|_| Error::Failed("it has not answered in time".to_owned()))??;
        serde_json::from_slice(&answer)
            .map_err(|error| Error::Failed(format!("its answer is not understood: {error}")))
    }
}

/// What the user is told.
impl Session {
    pub(super) fn report(&self, progress: Progress<'_>) {
        (self.progress)(progress);
    }

    pub(super) fn warn(&self, text: &str) {
        (self.progress)(Progress::Warning(text));
    }

    pub(super) fn note(&self, text: &str) {
        (self.progress)(Progress::Note(text));
    }

    pub(super) fn step(&self, begins: Progress<'_>) -> Step<'_> {
        self.report(begins);
        Step(self)
    }

    /// Whether this session only makes a preview. If so, `update` adds to it.
    pub(super) fn previews(&self, update: impl FnOnce(&mut Preview)) -> bool {
        let Some(preview) = &self.preview else { return false };
        update(&mut preview.lock().unwrap_or_else(PoisonError::into_inner));
        true
    }

    pub(super) fn is_preview(&self) -> bool {
        self.preview.is_some()
    }

    /// Warns of a change that the order leaves out. `diff` shows these warnings, too.
    pub(super) fn warn_of_unsent(&self, warning: String) {
        self.warn(&warning);
        self.previews(|preview| preview.unsent.push(warning));
    }

    /// Returns the error. A preview records it and continues.
    pub(super) fn refuse(&self, error: Error) -> Result<()> {
        if !self.is_preview() {
            return Err(error);
        }
        self.previews(|preview| preview.refused.push(error));
        Ok(())
    }
}

/// Small files about a service, which later commands on this computer read.
impl Session {
    pub(super) fn write_record(&self, service: &str, kind: &str, bytes: &[u8]) {
        let path = self.record_path(service, kind);
        let written =
            fs::create_dir_all(self.home.join(ORIGINS)).and_then(|()| fs::write(&path, bytes));
        if let Err(error) = written {
            self.warn(&format!("cannot write {}: {error}", path.display()));
        }
    }

    /// The path of a record. The dot avoids conflicts: no name of a service begins with a dot.
    pub(super) fn record_path(&self, service: &str, kind: &str) -> PathBuf {
        self.home.join(ORIGINS).join(format!(".{kind}.{service}"))
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.0.report(Progress::Ended);
    }
}
