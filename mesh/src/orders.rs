//! Gives orders: for the command line, for updates, and for routes in the agent's own process.
//!
//! An order is signed with the operator's key of the data folder, and the board only passes it on. So an attacker who
//! controls a board without that key cannot run anything on other boards.
//!
//! ```text
//! service file ─┐                                                ┌─▶ order ─▶ the master
//! compose file ─┼─▶ images, imports ─▶ secrets ─▶ sign ─▶ Board ─┤
//! one image ────┘                                                └─▶ note ──▶ every board (`everywhere`)
//! ```
//!
//! Nothing here prints or exits: results and [`Error`]s are values, and [`Progress`] goes to a callback. Files and environment
//! variables are those of the calling process, and files are read with blocking calls.

mod amount;
mod builds;
mod choices;
mod compose;
mod confirm;
mod containers;
mod default_log;
mod error;
mod everywhere;
mod external_volumes;
mod file;
mod follow;
mod image_volumes;
mod images;
mod imports;
mod jobs;
mod left_behind;
#[path = "orders/commands/leftovers.rs"]
mod leftovers;
mod lifecycle;
mod memory_limits;
#[path = "orders/commands/moves.rs"]
mod moves;
mod networks;
mod operator;
mod pasted;
mod paths;
mod placing;
mod preview;
mod progress;
#[path = "orders/commands/pull.rs"]
mod pull;
mod released;
mod resume;
pub(crate) mod revisions;
#[path = "orders/commands/rollback.rs"]
mod rollback;
#[path = "orders/commands/routing.rs"]
mod routing;
mod run;
#[path = "orders/commands/scrub.rs"]
mod scrub;
mod secrets;
mod states;
mod syntax;
mod trial;
mod undo;

use std::fmt::{self, Debug};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
pub use hedgerow_compose::Files as ComposeFiles;
pub use hedgerow_copies::damage::Scrubbed;
use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::interface::io::{InstanceView, MoveView, StatusView};
use hedgerow_core::interface::views::ExtendedNodeView;
use hedgerow_core::service::containers::{Image, Logins, Seed};
pub use hedgerow_core::service::order::Pace;
use hedgerow_core::service::order::SignedOrder;
pub use hedgerow_core::service::routing::{Policy, Steering};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::{DataTask, Task};
use hedgerow_core::trust::secrets::SecretsKey;
use hedgerow_core::wire::WIRE_VERSION_MIN;
pub use hedgerow_images::Registries;
use tokio::time::sleep;

#[doc(hidden)]
pub use self::InitialState as GivenState;
pub use self::amount::{AmountError, Bytes, DrillEvery, Millis};
pub use self::choices::{Choices, UpdateBy};
pub use self::error::Error;
pub use self::file::ServiceFile;
pub use self::file::image::Keep;
pub use self::jobs::schedule;
pub use self::lifecycle::Stopped;
pub use self::pasted::Pasted;
pub use self::placing::Placing;
pub use self::preview::{
    Preview, PreviewContainer, PreviewJob, PreviewMount, PreviewPath, PreviewPort,
};
pub use self::pull::Pulled;
#[doc(hidden)]
pub use self::released::ReleasedProject;
pub use self::resume::Resume;
pub use self::revisions::{FileKind, Hider, MountedChange, Revision, Written, WrittenFile};
pub use self::routing::weights_by_hand;
pub use self::run::{ImageService, Run, Source, Started};
#[doc(hidden)]
pub use self::states::{InitialState, OpenPart, Part, Restored, StateAt, StateReader};
pub use self::syntax::nearest;
pub use self::syntax::{Mistake, decode};
pub use self::undo::Undone;
pub use crate::board::operator::Operator;
#[doc(hidden)]
pub use crate::board::statements::Statement;
pub use crate::board::tickets::TicketEntry;
pub use crate::remote::confirm::Confirmed;
use crate::remote::{Asker, Channel};
pub use crate::runtime::data::Leftover;

/// The polling interval for the state of an instance.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Result<T, E = Error> = std::result::Result<T, E>;

/// The answer of a [`Board`].
pub type Answer<'a, T> = BoxFuture<'a, Result<T>>;

/// The board of the data folder: behind its control socket, or in this process.
pub trait Board: Debug + Send + Sync {
    /// The newest wire version that the board speaks.
    fn wire_max(&self) -> Answer<'_, u16>;

    /// The mesh as the board sees it.
    fn status(&self) -> Answer<'_, StatusView>;

    /// All members, with the fields that the status lacks. They serve only for warnings, so the default has none.
    fn extended_nodes(&self) -> Answer<'_, Vec<ExtendedNodeView>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Every instance of every service.
    fn instances(&self) -> Answer<'_, Vec<InstanceView>>;

    /// Passes an order to the master, and waits for its decision.
    fn submit(&self, order: SignedOrder) -> Answer<'_, ()>;

    /// The moves that would spread the services better, as the master sees it.
    fn moves(&self) -> Answer<'_, Vec<MoveView>> {
        Box::pin(async { Err(Error::UpdateFirst { cannot: "plan moves" }) })
    }

    /// The releases and the notes of operators.
    fn updates(&self) -> Answer<'_, hedgerow_updates::Status>;

    /// Passes a signed note to all boards.
    fn spread(&self, note: Vec<u8>) -> Answer<'_, ()>;

    /// Imports the image at an absolute path. The answer is its digest.
    fn import_image(&self, path: PathBuf) -> Answer<'_, String>;

    /// Packs the file or folder at an absolute path for a volume.
    fn import_files(&self, path: PathBuf) -> Answer<'_, Seed>;

    /// Downloads an image. `progress` gets the bytes that are here, and all bytes. A failed download is [`Error::Download`].
    fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: Box<dyn Fn(u64, u64) + Send>,
    ) -> Answer<'_, ()>;

    /// Lets this board execute a task about its data. The answer is JSON.
    fn data(&self, task: DataTask) -> Answer<'_, Vec<u8>>;

    /// Opens a stream for one remote command to a member, which may be this board.
    fn remote(&self, target: NodeId) -> Answer<'_, Channel>;

    /// Whether the data folder is that of a client, and the board is its gateway on another computer.
    fn is_gateway(&self) -> bool {
        false
    }

    /// A gateway derives the key for the secrets with this id. The answer also names the gateway.
    fn secrets_key(&self, _service: String, _id: Digest16) -> Answer<'_, (NodeId, SecretsKey)> {
        Box::pin(async { Err(Error::UpdateFirst { cannot: "serve clients" }) })
    }
}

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

/// Gives orders as the operator of one data folder.
#[derive(Clone)]
pub struct Orders {
    home: PathBuf,
    board: Arc<dyn Board>,
    program: String,
    progress: Arc<dyn Fn(Progress<'_>) + Send + Sync>,
    /// Whether tasks are given in the name of the board, and not in that of the operator.
    is_member: bool,
    /// Whether the description is [`Pasted`], so that no image comes from a file or from docker.
    is_pasted: bool,
    /// If this is set, nothing is changed or stored, and what would happen is recorded here.
    preview: Option<Arc<Mutex<Preview>>>,
    /// The uploaded states from which the instances of a `run` order start, by ordinal.
    initial_states: Vec<(u16, CheckpointId)>,
    /// Whether a `run` order asks for a trial in place.
    tries_in_place: bool,
    /// The size of the states that boards must unpack before the ordered instances start.
    restored_bytes: u64,
}

/// An open step. Dropping it ends the step.
struct Step<'a>(&'a Orders);

impl Orders {
    /// Orders through `board`, whose data folder is `home`.
    pub fn new(
        home: PathBuf,
        board: Arc<dyn Board>,
        progress: impl Fn(Progress<'_>) + Send + Sync + 'static,
    ) -> Self {
        Self {
            home,
            board,
            program: "hedgerow".to_owned(),
            progress: Arc::new(progress),
            is_member: false,
            is_pasted: false,
            preview: None,
            initial_states: Vec::new(),
            tries_in_place: false,
            restored_bytes: 0,
        }
    }

    /// Sets the first words of the commands that errors suggest, such as `hedgerow --home DIR`.
    #[must_use]
    pub fn suggesting(self, program: String) -> Self {
        Self { program, ..self }
    }

    /// Reads revisions and states in the name of the board. That works in a job with `reads_all`, and needs no key.
    #[must_use]
    pub fn as_member(self) -> Self {
        Self { is_member: true, ..self }
    }

    /// An instance, as the board knows it.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn find(&self, name: &str) -> Result<Option<InstanceView>> {
        Ok(self.board.instances().await?.into_iter().find(|it| it.instance == name))
    }

    /// The instances that a name means in an order: all of a service, or one such as `web.2` or `web.0`.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn instances_of(&self, name: &str) -> Result<Vec<InstanceView>> {
        let all = self.board.instances().await?.into_iter();
        let (of_service, mut others): (Vec<_>, Vec<_>) = all.partition(|it| it.service() == name);
        others.retain(|it| format!("{}.{}", it.service(), it.ordinal) == name);
        Ok(if of_service.is_empty() { others } else { of_service })
    }

    /// Gives a board a task in the name of the operator. The channel has its input and output.
    ///
    /// # Errors
    /// This folder has no operator's key, or the board cannot be reached.
    pub async fn begin(&self, target: NodeId, task: Task) -> Result<Channel> {
        let asker = match self.is_member {
            true => Asker::Member,
            false => Asker::Operator(self.operator().await?.into()),
        };
        let channel = self.board.remote(target).await?;
        channel.begin(target, asker, task).await.map_err(Error::Refused)?;
        Ok(channel)
    }

    /// After an update, the old program may still run here. It would reject an order that it cannot read as forged.
    async fn require_wire(&self, wire: u16, cannot: &'static str) -> Result<()> {
        if wire > WIRE_VERSION_MIN && self.board.wire_max().await? < wire {
            return Err(Error::UpdateFirst { cannot });
        }
        Ok(())
    }

    /// Waits until the instance is as wanted, or until the time is over. Returns the instance and whether it is
    /// as wanted.
    async fn wait(
        &self,
        name: &str,
        time_limit: Duration,
        mut is_wanted: impl FnMut(&InstanceView) -> bool,
    ) -> Result<(Option<InstanceView>, bool)> {
        let begun = Instant::now();
        loop {
            let found = self.find(name).await?;
            let matches = found.as_ref().is_some_and(&mut is_wanted);
            if matches || begun.elapsed() > time_limit {
                return Ok((found, matches));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn report(&self, progress: Progress<'_>) {
        (self.progress)(progress);
    }

    fn step(&self, begins: Progress<'_>) -> Step<'_> {
        self.report(begins);
        Step(self)
    }
}

impl Debug for Orders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Orders").field("home", &self.home).finish_non_exhaustive()
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.0.report(Progress::Ended);
    }
}
