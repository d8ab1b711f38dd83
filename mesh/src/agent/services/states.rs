//! Pins the states of this board for remote tasks, and reads those of other boards as a member.

use std::path::PathBuf;
use std::time::Duration;

use hedgerow_copies::pinned::PinnedState;
use hedgerow_copies::previous;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, ReplyError};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, ServiceSpec};
use hedgerow_core::state::table::{CheckpointId, Row};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::agent::error::Gone;
use crate::agent::{AskError, Client};
use crate::remote::pipe::{NO_STATE, NO_VOLUME, error, failed};
use crate::remote::states::{StateReader, Which};
use crate::remote::{Asker, Channel, service_task};
use crate::runtime::Reader;

/// How often a capture is tried. It fails while the service is being started.
const CAPTURES_MAX: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);

type Result<T> = std::result::Result<T, ReplyError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum CaptureError {
    #[error(transparent)]
    Gone(#[from] Gone),
    #[error("its present files cannot be copied: {0}")]
    Failed(AskError),
}

impl Client {
    /// A state in the store of this board, and why it may lack the newest writes. `wanted` is none for the current state.
    /// None: the instance has no state.
    pub(in crate::agent) async fn pin_state(
        &self,
        name: &Name,
        wanted: Option<CheckpointId>,
    ) -> Result<Option<(PinnedState, Option<String>)>> {
        let name = name.clone();
        let found = self.query(move |_, node| {
            let instance = node.directory().instance_named(&name);
            let has_state = node.ordered(&instance).is_none_or(|(spec, _)| spec.state.is_some());
            let row = row_of(node, &instance).filter(|row| row.active == node.id());
            (has_state, row.map(Row::is_first), instance)
        });
        let (has_state, is_first_here, instance) = found.await.map_err(failed)?;
        let warning = match (wanted, is_first_here) {
            _ if !has_state => return Ok(None),
            (Some(_), _) => None,
            (None, Some(_)) => self.capture(&instance).await.err().map(|it| it.to_string()),
            (None, None) => Some("the board that runs the service has not sent it".to_owned()),
        };
        let (answer, pinned) = oneshot::channel();
        let of = instance.clone();
        // The job must come before the next removal of old states.
        let asked = self.query(move |services, node| {
            let wanted = wanted.or(node.newest_state(&of));
            // The other states of an active may be those that an operator has just replaced.
            if wanted.is_none() && is_first_here.is_some() {
                return drop(answer.send(Ok(None)));
            }
            let Some(queue) = services.copies.store(&of) else {
                return drop(answer.send(Ok(None)));
            };
            queue
                .clone()
                .put(move |worker| drop(answer.send(worker.storage.pin_state(wanted, queue))));
        });
        asked.await.map_err(failed)?;
        let pinned =
            pinned.await.map_err(|_| failed("the disk does not keep up"))?.map_err(failed)?;
        match (pinned, warning) {
            (Some(pinned), warning) => Ok(Some((pinned, warning))),
            (None, None) if wanted.is_none() && is_first_here == Some(true) => Ok(None),
            (None, Some(why)) if is_first_here.is_some() => Err(failed(why)),
            (None, _) => Err(error(NO_STATE, format!("it has no such snapshot of {instance}"))),
        }
    }

    /// Accepts the folder of a stopped instance after a reboot, if its next start would.
    pub(super) async fn adopt_stopped(&self, instance: &Instance) -> std::result::Result<(), Gone> {
        let of = instance.clone();
        let adopt =
            self.query(move |services, node| services.adopt_stopped_folder(&of, node, false));
        adopt.await.map(drop)
    }

    /// Brings all that an instance of this board has written into its store.
    pub(super) async fn capture(
        &self,
        instance: &Instance,
    ) -> std::result::Result<(), CaptureError> {
        let mut tries = 1;
        loop {
            match self.answer(Command::Capture(instance.clone())).await {
                Ok(_) => return Ok(()),
                Err(AskError::Refused(_)) if tries < CAPTURES_MAX => tries += 1,
                Err(why) => return Err(CaptureError::Failed(why)),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// The state that the placement table row of an instance names.
    pub(in crate::agent) async fn base_of(&self, name: &Name) -> Result<Option<CheckpointId>> {
        let name = name.clone();
        let base = self.query(move |_, node| {
            row_of(node, &node.directory().instance_named(&name)).map(|row| row.base)
        });
        base.await.map_err(failed)
    }

    /// The containers of a service, if this board can read its order.
    #[cfg(feature = "containers")]
    pub(in crate::agent) async fn containers_of(
        &self,
        service: &Name,
    ) -> Result<Option<hedgerow_core::service::containers::Containers>> {
        let service = service.clone();
        let spec = self.query(move |services, node| {
            let instance = node.directory().instance_named(&service);
            let ordered = node.ordered(&instance).and_then(|(it, _)| node.decrypt(&instance, it));
            ordered.or_else(|| services.workloads.everywhere.spec(&service))
        });
        Ok(spec.await.map_err(failed)?.and_then(|spec| spec.containers()))
    }

    /// Replaces the folder `into`, in one step, with the current state of an instance such as `db` or `db.2`, or with one
    /// of its volumes. The folder above it must exist. This board asks the active, else the standby, in its own name.
    /// Content that `into` has already is not sent. Returns why the copy may lack the newest writes.
    ///
    /// # Errors
    /// No board gives the state, or the disk is full. The folder is unchanged then.
    pub(crate) async fn copy_state(
        &self,
        instance: &str,
        volume: Option<&str>,
        into: PathBuf,
    ) -> Result<Option<String>> {
        let which = Which {
            state: None,
            volume: volume.map(str::to_owned),
            in_parts: true,
            by_bulk: false,
        };
        let name = Name::capped(instance);
        let boards = self.query(move |_, node| {
            let row = row_of(node, &node.directory().instance_named(&name));
            let boards = row.into_iter().flat_map(|row| [Some(row.active), row.standby]).flatten();
            with_names(node, boards)
        });
        let mut first_error = None;
        for (board, name) in boards.await.map_err(failed)? {
            match self.open_state((board, &name), instance, Verb::GetState, &which).await {
                Ok(Some(reader)) => return put_into(reader, into).await,
                Ok(None) => return Err(error(NO_STATE, format!("{instance} has no snapshot yet"))),
                Err(why) if why.code == NO_VOLUME => return Err(why),
                Err(why) => drop(first_error.get_or_insert((name, why))),
            }
        }
        Err(match first_error {
            Some((board, why)) => error(&why.code, format!("{board}: {}", why.message)),
            None => error(NO_STATE, format!("no board that is up has a snapshot of {instance}")),
        })
    }

    /// [`Client::copy_state`] for the jobs of this board.
    pub(super) fn reader(&self) -> Reader {
        let client = self.clone();
        Reader(std::sync::Arc::new(move |read, into| {
            let client = client.clone();
            Box::pin(async move {
                let volume = Some(&*read.volume).filter(|volume| !volume.is_empty());
                client.copy_state(&read.service, volume, into).await
            })
        }))
    }

    /// Asks a board for a state, as a member.
    pub(super) async fn open_state(
        &self,
        (board, name): (NodeId, &str),
        instance: &str,
        verb: Verb,
        which: &Which,
    ) -> Result<Option<StateReader>> {
        let stream = self.open_remote(board).await.map_err(|why| error("unreachable", why))?;
        let channel = Channel::new(stream);
        channel.begin(board, Asker::Member, service_task(instance, verb, which)?).await?;
        StateReader::open(channel, name, which).await
    }
}

async fn put_into(reader: StateReader, into: PathBuf) -> Result<Option<String>> {
    let doubt = reader.doubt().map(str::to_owned);
    reader.read_parts(move |source| previous::replace(&into, source)).await?.map_err(failed)?;
    Ok(doubt)
}

/// Whether a start after a reboot uses the state folder unchanged, however the last run has ended.
pub(super) fn survives_reboot(spec: &ServiceSpec) -> bool {
    spec.replicate.commit == Commit::Async && !keeps_memory(spec)
}

pub(super) fn keeps_memory(spec: &ServiceSpec) -> bool {
    spec.containers().is_some_and(|all| all.memory)
}

pub(super) fn row_of<'a>(node: &'a Node, instance: &Instance) -> Option<&'a Row> {
    node.directory().newest()?.table.row(instance)
}

/// The given boards that are up, with their names.
pub(super) fn with_names(
    node: &Node,
    boards: impl Iterator<Item = NodeId>,
) -> Vec<(NodeId, String)> {
    let up = boards.filter(|board| node.members().is_up(board));
    up.map(|board| (board, node.name_of(&board))).collect()
}
