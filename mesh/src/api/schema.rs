//! The answers of the control socket, as types for both sides. The views of the core are sent as they are.
//!
//! Programs read all of this, so fields may be added but never renamed, and readers ignore fields that they do not know.
//! Ids are in their text form (base32, lower case).

#[doc(hidden)]
pub mod messaging;

use std::ops::Deref;

pub use hedgerow_core::interface::io::{
    InstanceView, MasterView, MoveView, NodeView, ResolvedView, ViewState, WhyView,
};
pub use hedgerow_core::interface::views::{
    BoardRole, BoardState, ExtendedNodeView, FollowerView, FsyncState, LinkState, ServiceState,
};
use hedgerow_core::service::containers::{Image, Logins};
use hedgerow_core::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
pub use hedgerow_network::publish::supervisor_socket::{ContainerState, ContainerView};
use serde::{Deserialize, Serialize};

pub use crate::agent::services::undo::view::{
    ChangeView, ExtendedStatesView, PeriodView, RewindView, UndoStateView,
};
pub use crate::agent::{Detail, EventLine, ExtendedStatus, MeshProblem, Status};
use crate::board::commit::build_commit;
pub use crate::telemetry::{
    BoardTelemetry, InstanceTelemetry, Readings, Telemetry, TelemetryHistory,
};
pub use hedgerow_network::publish::{LATENCY_BOUNDS_US, PortTraffic, RouteTarget, RouteView};

/// The secret by which a job with `reads_all` authenticates itself to its board: `Authorization: Job NAME SECRET`.
pub const READER_TOKEN: &str = crate::agent::services::READER_TOKEN;

/// `GET /v1/version`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Version {
    /// The version of Hedgerow.
    pub version: String,
    /// The oldest supported wire version.
    pub wire_min: u16,
    /// The newest supported wire version.
    pub wire_max: u16,
    /// The processor's architecture.
    pub arch: String,
}

/// The version of a program, with the fields that `Version` lacks. In JSON, both are one flat object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[cfg_attr(feature = "schema", schemars(rename = "Version"))]
pub struct ExtendedVersion {
    /// The released fields.
    #[serde(flatten)]
    pub base: Version,
    /// The Git commit from which the program was built. None: unknown.
    #[serde(default)]
    pub commit: Option<String>,
}

impl Deref for ExtendedVersion {
    type Target = Version;

    fn deref(&self) -> &Version {
        &self.base
    }
}

/// `POST /v1/image`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Imported {
    /// The digest of the image, by which all boards can get it: `sha256:…`.
    pub digest: String,
}

/// `POST /v1/secrets-key/{service}/{id}`, for clients only.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DerivedKey {
    /// The board that can make the key again.
    pub origin: hedgerow_core::base::id::NodeId,
    /// The key.
    pub key: hedgerow_core::trust::secrets::SecretsKey,
}

/// The body of `POST /v1/pull`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// The image, with its digest.
    pub image: Image,
    /// The credentials, if the image is private.
    #[serde(default)]
    pub logins: Logins,
}

/// One line of the answer to `POST /v1/pull`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Pulled {
    /// The bytes that are here.
    pub bytes: u64,
    /// The bytes of the image.
    pub of: u64,
    /// In the last line: why the image is not here.
    pub error: Option<String>,
}

/// The body of an answer that is an error (`application/problem+json`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// A code for programs, kebab-case.
    pub code: String,
    /// A sentence for people.
    pub message: String,
}

impl Version {
    /// The version of this program.
    pub fn of_this() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wire_min: WIRE_VERSION_MIN,
            wire_max: WIRE_VERSION,
            arch: std::env::consts::ARCH.to_owned(),
        }
    }
}

impl ExtendedVersion {
    /// The version of this program.
    pub fn of_this() -> Self {
        Self { base: Version::of_this(), commit: build_commit() }
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::interface::io::Event;
    use hedgerow_core::wire::hello::Refusal;

    use super::*;
    use crate::agent::Stamped;

    #[test]
    fn old_and_new_programs_read_each_others_version() {
        let new = ExtendedVersion { base: Version::of_this(), commit: Some("0a1b2c3d".to_owned()) };
        let json = serde_json::json!(new);
        assert_eq!(json["commit"], "0a1b2c3d");
        assert_eq!(serde_json::from_value::<Version>(json).unwrap(), new.base);
        let old: ExtendedVersion = serde_json::from_value(serde_json::json!(new.base)).unwrap();
        assert_eq!(old, ExtendedVersion { commit: None, ..new });
    }

    #[test]
    fn the_text_of_an_event_is_the_sentence_of_this_board() {
        let node = Keypair::from_seed(&[1; 32]).public();
        let text = "what the other side said".to_owned();
        let event = Event::RefusedBy { node, reason: Refusal::Expired, text };
        let stamped =
            Stamped { at_ms: 1, event, text: "barn did not let this board in".to_owned() };
        let line = serde_json::to_value(EventLine::new(&stamped)).unwrap();
        assert_eq!(line["text"], "barn did not let this board in");
        assert_eq!(line["reason"], "Expired");
    }
}
