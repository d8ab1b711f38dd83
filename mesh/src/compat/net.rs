//! The agent and its data folder.

#[cfg(feature = "net")]
pub use hedgerow_copies::compression::DeltaView;
pub use hedgerow_network::swarm::NatSettings;
pub use hedgerow_sys::files::write_durably;
pub use hedgerow_sys::random_seed;

#[cfg(feature = "net")]
pub use crate::agent::{
    ALERTS_TOPIC, AlertCall, Detail, MeshProblem, PullCall, Threshold, Thresholds,
};
pub use crate::agent::{
    AskError, Client, EVENTS_KEPT, EVENTS_LAG_MAX, Events, ListenError, Network, Node, Observed,
    PathView, Pings, RECORDING_BYTES_MAX, Settings, Stamped, Status, TOPIC_LAG_MAX,
};
pub use crate::board::commit::set_build_commit;
pub use crate::board::facts::{Hardware, outlives_power_cut, temp_dir_on_disk};
pub use crate::board::home::{Home, HomeError, HomeLock, KeyFile};
pub use crate::board::journal::JournalError;

/// Faults of this board's disk, clock and firewall.
pub mod faults {
    pub use crate::board::faults::*;
    #[cfg(feature = "containers")]
    pub use crate::runtime::firewall::examine_forwarding;
}

/// Remote commands.
pub mod remote {
    pub use crate::agent::remote::*;
    pub use crate::remote::*;
}

/// Signed updates.
#[cfg(feature = "net")]
pub mod updates {
    pub use crate::updates::*;
}
