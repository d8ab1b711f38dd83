//! The paths that the modules of `hedgerow-core` have in release 0.3.0.

pub use hedgerow_core::base::{bounded, id, promises, signed};
pub use hedgerow_core::interface::{config, io, journal, reason, recording, views};
pub use hedgerow_core::parts::{authority, copies, failover, membership, topics};
pub use hedgerow_core::policy::{paths, placement};
pub use hedgerow_core::service::{address, containers, drill, exit, health, order, spec};
pub use hedgerow_core::state::{
    change, directory, holdings, hosting, links, members, specs, table, voters,
};
pub use hedgerow_core::trust::{
    admission, effective_time, myself, record, remote, secrets, ticket,
};
pub use hedgerow_core::{node, wire};

/// The machine contract.
pub mod machine {
    pub use hedgerow_core::base::machine::*;
    pub use hedgerow_core::interface::effects::Effects;
}
