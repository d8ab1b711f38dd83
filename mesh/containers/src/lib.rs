//! Runs the containers of a service.
//!
//! ```text
//! agent: images, plan.json ──▶ shim ──▶ this program's `supervisor` ──▶ runc ──▶ a container
//!                                          │ network, ports, volumes, order
//! ```
//!
//! For the shim, the supervisor is a process like any other service. So leases, kills, output and state replication
//! work as for processes, and all containers die with the shim. Nothing that the supervisor creates outlives the
//! supervisor: mounts and networks are in namespaces, and veth pairs are removed with their namespaces.

#![allow(rustdoc::private_intra_doc_links, reason = "an inner crate: its readers have the source")]

mod apparmor;
mod bundle;
mod cgroup;
pub mod check;
mod container;
mod description;
mod devices;
mod docker_api;
mod error;
pub mod exec;
mod failures;
#[doc(hidden)]
pub mod fuzz;
mod init;
pub mod memory;
mod messaging;
mod mounts;
mod names;
mod network;
pub mod one_off;
mod output;
mod pages;
#[doc(hidden)]
pub mod partial_restart;
pub mod plan;
mod ports;
#[doc(hidden)]
pub mod probe;
mod process;
pub mod reports;
mod root;
mod runc;
mod seccomp;
mod setup;
pub mod signs;
mod start;
pub mod stopped;
mod supervisor;
mod supervisor_socket;
mod texts;
mod usage;
mod user;
mod volumes;

#[doc(hidden)]
pub use description::NAME_LABEL;
#[doc(hidden)]
pub use messaging::link_to_agent;
pub use network::probe::{EgressError, probe_egress};
pub use root::{LAYERS, LOCAL_LAYERS};
pub use supervisor::main;
pub use texts::NOTES as TEXT_NOTES;

// Old names, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::{EgressError as WayOutError, probe_egress as try_way_out, reports as news};
