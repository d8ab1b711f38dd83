//! netsim runs the production node of Hedgerow in virtual time, under faults.
//!
//! A run has one thread, one queue of events and one seed, so equal plans give equal runs, to the last byte.
//! netsim simulates everything around the node: clocks, disks, the network and the rules of the driver. The
//! node itself is not simulated: it is the same code that runs on boards.
//!
//! ```text
//! scenario file ─┐                     ┌─ trace hash
//!                ├─▶ Plan ─▶ World ────┼─ invariants ─▶ findings
//! swarm seed ────┘    boards, net,     └─ timeline
//!                     disks, faults
//! ```
//!
//! Read [`plan`], then [`world`], then [`faults`]. [`service`] and [`host`] hold what runs on boards,
//! [`store`] the stores of their states, and [`program`] runs real code in place of the simulated services.
//! [`shrink`] makes a failing run small, and [`flight`] replays what a real board recorded.

pub mod board;
pub mod campaign;
pub mod cue;
pub mod disk;
pub mod distribution;
pub mod event_names;
pub mod evidence;
pub mod exam;
pub mod expect;
pub mod faults;
pub mod figures;
pub mod flight;
pub mod golden;
pub mod hardware;
pub mod host;
#[cfg(feature = "hosted")]
pub mod hosted;
pub mod invariant;
pub mod ledger;
pub mod load;
pub mod net;
pub mod observe;
pub mod plan;
pub mod program;
pub mod queue;
pub mod replay;
pub mod report;
pub mod scenario;
pub mod seed;
pub mod service;
pub mod shrink;
pub mod stats;
pub mod store;
pub mod swarm;
pub mod tally;
pub mod time;
pub mod timeline;
pub mod trace;
pub mod world;
mod write_log;

/// The names of these modules in earlier releases.
#[doc(hidden)]
pub use self::{distribution as law, event_names as told, stats as story, store as shelf};
