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
//!
//! # Layers
//!
//! A file uses only its own layer and those below it, and no two parts use each other. This file only gathers the names.
//!
//! | layer | files | job |
//! |---|---|---|
//! | commands | `commands` | [`Orders`] and its public methods. Nothing below uses that type |
//! | run | `run` | the steps of a `run`. `Reader` owns what a description says, and `Order` the order that is made of it |
//! | steps | `builds`, `compose`, `containers`, `default_log`, `image_volumes`, `imports`, `left_behind`, `memory_limits`, `networks`, `paths`, `released`, `resume`, `sharing`, `trial` | one decision about an order each |
//! | mesh | `confirm`, `everywhere`, `follow`, `history`, `images`, `lifecycle`, `progress`, `states`, `undo` | ask the boards about one subject, or wait for them |
//! | session | `session`, `operator`, `board` | `Session` owns the board, the data folder and the callback. `Signer` borrows the first two |
//! | values | `amount`, `choices`, `error`, `file`, `jobs`, `listing`, `pasted`, `placing`, `preview`, `request`, `revisions`, `secrets`, `specs`, `syntax` | types and parsers, which ask no board |

mod amount;
mod board;
mod builds;
mod choices;
mod commands;
mod compose;
mod confirm;
mod containers;
mod default_log;
mod error;
mod everywhere;
mod file;
mod follow;
mod history;
mod image_volumes;
mod images;
mod imports;
mod jobs;
mod left_behind;
mod lifecycle;
mod listing;
mod memory_limits;
mod networks;
mod operator;
mod pasted;
mod paths;
mod placing;
mod preview;
mod progress;
mod quiesce;
mod released;
mod request;
mod resume;
pub(crate) mod revisions;
mod run;
mod secrets;
mod session;
mod sharing;
mod specs;
mod states;
mod syntax;
mod trial;
mod undo;

use std::time::Duration;

pub use hedgerow_compose::Files as ComposeFiles;
pub use hedgerow_copies::damage::Scrubbed;
pub use hedgerow_core::service::order::Pace;
pub use hedgerow_core::service::routing::{Policy, Steering};
pub use hedgerow_images::Registries;

#[doc(hidden)]
pub use self::InitialState as GivenState;
pub use self::amount::{AmountError, Bytes, DrillEvery, Millis};
pub use self::board::{Answer, Board};
pub use self::choices::Choices;
pub use self::commands::Orders;
pub use self::commands::pull::Pulled;
pub use self::commands::rollback::Undone;
pub use self::commands::routing::weights_by_hand;
pub use self::error::Error;
pub use self::file::image::Keep;
pub use self::file::{ServiceFile, UpdateBy};
pub use self::jobs::schedule;
pub use self::lifecycle::Stopped;
pub use self::pasted::Pasted;
pub use self::placing::Placing;
pub use self::preview::{
    Preview, PreviewContainer, PreviewJob, PreviewMount, PreviewPath, PreviewPort,
};
#[doc(hidden)]
pub use self::released::ReleasedProject;
pub use self::request::{ImageService, Resume, Run, Source, Started};
pub use self::revisions::{FileKind, Hider, MountedChange, Revision, Written, WrittenFile};
pub use self::session::Progress;
use self::session::Session;
#[doc(hidden)]
pub use self::states::{InitialState, OpenPart, Part, Restored, StateAt, StateReader};
pub use self::syntax::{Mistake, decode, nearest};
pub use crate::board::operator::Operator;
#[doc(hidden)]
pub use crate::board::statements::Statement;
pub use crate::board::tickets::TicketEntry;
pub use crate::remote::confirm::Confirmed;
#[doc(hidden)]
pub use crate::remote::usage::{BoardUsage, InstanceUsage};
pub use crate::runtime::data::Leftover;

/// The polling interval for the state of an instance.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Result<T, E = Error> = std::result::Result<T, E>;
