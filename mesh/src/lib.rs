//! Hedgerow keeps services running on small computers ("boards") without a central server.
//!
//! Boards find each other by tickets or on the LAN, and tell each other which boards are up. Three of them
//! elect a master, which decides which board runs which service. The state of a service is copied to a second
//! board, the standby, while the service runs. If the first board dies, the standby takes over from the last
//! copy. A lease makes sure that the two never run the service at the same time.
//!
//! # As a library
//!
//! An application starts one [`Mesh`] on each board. It needs a tokio runtime with several threads, and a
//! data folder that no other program uses.
//!
//! | to do this | call |
//! |---|---|
//! | join a mesh with a ticket, or found one | [`Mesh::builder`] |
//! | know which boards are up, and what happens | [`Mesh::members`], [`Mesh::events`] |
//! | tell all boards about this one | [`Mesh::set_meta`], [`Mesh::member_changes`] |
//! | send news to whoever listens | [`Mesh::topic`] |
//! | deliver readings through outages and power cuts | [`Mesh::queue`] |
//! | ask a board or a service | [`Mesh::call`], [`Mesh::client`], [`Mesh::serve`] |
//! | send many bytes | [`Mesh::open`], [`Mesh::accept`] |
//! | share settings and other small data: list, watch, expire, write several keys at once | [`Mesh::map`] |
//! | elect a leader, or ask who leads | [`Mesh::lead`], [`Mesh::leader`] |
//! | install signed releases of files, or of your program | [`Mesh::updates`] |
//! | run a part of your program on one board at a time | [`Mesh::service`] and [`Hosted`] |
//! | find the board that runs a service | [`Mesh::resolve`] |
//! | set the number of instances by your own rule | [`Builder::policy`] and [`scaling`] |
//! | stop without an interruption of services | [`Mesh::shutdown`]; dropping a `Mesh` is a crash |
//! | test all that in one process, under faults | [`Meshes::builder`], [`Meshes::inject_faults`] |
//!
//! This is the core of a sensor gateway. It also needs the crates `anyhow`, `futures`, and `tokio` with the features
//! `macros` and `rt-multi-thread`.
//!
//! ```
//! use futures::StreamExt;
//! use hedgerow::Mesh;
//! use hedgerow::mesh::Heard;
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     // Two boards in this process. On real ones: Mesh::builder().name("pi-3").data_dir(…).ticket(…).start()
//!     let boards = Mesh::memory(2).await?;
//!     let (gateway, sensor) = (&boards[0], &boards[1]);
//!     let mut alarms = sensor.topic::<f64>("alarms")?.subscribe();
//!
//!     // A reading waits on the disk of the sensor until the gateway has acknowledged it.
//!     sensor.queue("readings")?.send(&31.5).await?;
//!
//!     let mut batches = gateway.queue::<f64>("readings")?.receive()?;
//!     if let Some(batch) = batches.next().await {
//!         for celsius in batch.messages().iter().flat_map(|it| &it.value).filter(|it| **it > 30.0) {
//!             gateway.topic("alarms")?.publish(celsius).await?;
//!         }
//!         batch.ack();
//!     }
//!     assert_eq!(alarms.next().await, Some(Heard::Message(gateway.id(), 31.5)));
//!     Ok(())
//! }
//! ```
//!
//! `examples/gateway.rs` in the repository is the whole application. There, the gateway survives its board, the limit is
//! in a map, and the program updates itself.
//!
//! # Guarantees and limits
//!
//! - A hosted service runs on at most one board at a time, because every run needs a lease. If the service
//!   does not stop when its lease ends, the program is aborted ([unless you allow
//!   otherwise](mesh::Builder::danger_keep_program_past_lease)).
//! - After [`Active::commit`](mesh::Active::commit) has returned `Ok`, the state is on the disk of a second
//!   board. If the board dies, changes since the last checkpoint that were not committed may be lost.
//! - Only boards with a ticket become members. The voters, three of them, are trusted: they decide which board runs what.
//!
//! # Features
//!
//! | feature | what it adds |
//! |---|---|
//! | `membership` | a [`Mesh`] with members, events, topics, calls, streams and queues. It uses maps and finds services, but runs none. Every other board must be newer than release 0.3.0 |
//! | `net` (default) | a whole board: also hosted services, their copies, signed updates and UPnP |
//! | `control` (default) | the control socket, so that `hedgerow --home DATA_DIR …` works beside the application |
//! | `containers` | services made of containers |
//! | `orders` | service files and compose files, for the `hedgerow` program and for releases of services |
//! | `hosted` | only the trait [`Hosted`] and its types, for a service that is tested in the simulator |
//! | `workloads` (default) | only [`workload::dispatch`], for a program that is nothing but a shim |
//!
//! # Inside
//!
//! `docs/design/architecture.md` describes the crates below this one, and the modules of this one.

#[cfg(feature = "membership")]
mod agent;
#[cfg(feature = "control")]
mod api;
#[cfg(feature = "membership")]
mod board;
#[cfg(feature = "orders")]
#[doc(hidden)]
pub mod client;
mod compat;
#[cfg(feature = "membership")]
pub mod details;
#[cfg(feature = "control")]
#[doc(hidden)]
pub mod federation;
#[cfg(feature = "orders")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "hosted")]
pub mod hosted;
#[cfg(feature = "membership")]
pub mod mesh;
#[cfg(feature = "net")]
mod notes;
#[cfg(feature = "orders")]
#[doc(hidden)]
pub mod orders;
#[cfg(feature = "membership")]
mod remote;
#[cfg(feature = "net")]
mod runtime;
#[cfg(feature = "net")]
pub mod scaling;
#[cfg(feature = "net")]
mod telemetry;
#[cfg(feature = "net")]
mod updates;
#[cfg(feature = "workloads")]
pub mod workload;

/// Errors of starting and running a board, and the causes inside of [`MeshError`].
#[cfg(feature = "membership")]
pub mod error {
    pub use hedgerow_core::base::codec::CodecError;
    pub use hedgerow_core::base::extensions::ExtensionError;
    pub use hedgerow_core::interface::journal::ScanError;
    pub use hedgerow_core::node::RecoverError;
    pub use hedgerow_core::service::containers::ContainersError;
    pub use hedgerow_core::service::health::HealthError;
    pub use hedgerow_core::service::job::JobError;
    pub use hedgerow_core::service::placement::PlacementError;
    pub use hedgerow_core::service::scaling::ScalingError;
    pub use hedgerow_core::service::spec::SpecError;
    pub use hedgerow_core::trust::ticket::{ChainError, TicketError};
    #[cfg(feature = "net")]
    pub use hedgerow_shim::{client::ClientError, instance::InstanceError, process::RuntimeError};

    pub use crate::agent::ListenError;
    pub use crate::agent::error::{Gone, RunError, StartError};
    pub use crate::board::home::HomeError;
    pub use crate::board::journal::JournalError;
}

#[doc(hidden)]
pub use compat::*;
#[cfg(feature = "net")]
pub use mesh::{Active, Checkpoint, Hosted, Restored, Service};
#[cfg(feature = "membership")]
pub use mesh::{
    Builder, Event, Members, Mesh, MeshError, Meshes, NodeId, OperatorKey, Resolved, Ticket, Topic,
};

/// Compiles the programs in docs/reference/embedding.md.
#[cfg(all(doctest, feature = "net"))]
#[doc = include_str!("../../docs/reference/embedding.md")]
struct Embedding;

/// Runs the program in the README.
#[cfg(all(doctest, feature = "net"))]
#[doc = include_str!("../../README.md")]
struct Readme;
