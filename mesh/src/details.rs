//! The types in the fields of [`Status`](crate::mesh::Status), [`Event`](crate::Event), [`Action`](crate::mesh::Action) and
//! [`Ticket`](crate::Ticket). Most applications never need to name them.

#[cfg(feature = "net")]
pub use hedgerow_copies::compression::DeltaView;
pub use hedgerow_core::base::bounded::{Blob, List, Text};
pub use hedgerow_core::base::extensions::Extensions;
pub use hedgerow_core::base::id::{
    Digest16, Epoch, Incarnation, Keypair, MeshId, PublicKey, Signature,
};
pub use hedgerow_core::base::signed::Signed;
pub use hedgerow_core::interface::io::Transferred;
pub use hedgerow_core::interface::power::PowerView;
pub use hedgerow_core::interface::scaling::ScalingView;
pub use hedgerow_core::interface::views::{
    Dial, FollowerView, JobView, MasterView, MoveView, NodeView, PublishedView, Scope, StateName,
    StatusView, Target, ViewState,
};
pub use hedgerow_core::service::drill::Drill;
pub use hedgerow_core::service::health::{Check, Health, LocalPort};
pub use hedgerow_core::service::job::{Job, JobRun, Outcome, Read, Schedule, Turn};
pub use hedgerow_core::service::networks::Protocol;
pub use hedgerow_core::service::order::Update;
pub use hedgerow_core::service::placement::{Constraint, Placement};
pub use hedgerow_core::service::routing::{Http, Policy, Routing, Steering, Weighing};
pub use hedgerow_core::service::scaling::PolicyName;
pub use hedgerow_core::service::spec::{
    Commit, Engine, Fsync, KeepStates, Later, Limits, OnIsolation, Port, Publish, Replicate,
    Restart, ServiceSpec, Word,
};
pub use hedgerow_core::state::power::{PowerPhase, PowerVerb};
pub use hedgerow_core::state::table::CheckpointId;
pub use hedgerow_core::trust::record::Name;
pub use hedgerow_core::trust::secrets::Secrets;
pub use hedgerow_core::trust::ticket::{
    Address, Bootstrap, Credential, Delegate, Role, TicketBody, TicketRequest,
};
pub use hedgerow_core::wire::hello::Refusal;

pub use crate::agent::{Network, PathView};
