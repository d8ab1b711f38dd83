//! Enums for the statuses that views contain as text.
//!
//! The text fields are released, so they stay. Code reads them through the methods in this file.

use serde::{Deserialize, Deserializer};

use super::{InstanceView, NodeView, StateName, StateView, UNKNOWN};

/// Declares an enum and the text of each variant. Every other text means `Unknown`.
macro_rules! states {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum $name {
            /// The board that answers does not know the state, or uses a name from a later release.
            Unknown,
            $($(#[$about])* $variant,)*
        }

        impl $name {
            /// The text in views and in JSON.
            pub const fn name(self) -> StateName {
                match self {
                    Self::Unknown => UNKNOWN,
                    $(Self::$variant => $text,)*
                }
            }

            /// The value with this [name](Self::name), or `Unknown`.
            pub fn from_name(name: &str) -> Self {
                match name {
                    $($text => Self::$variant,)*
                    _ => Self::Unknown,
                }
            }
        }
    };
}

states! {
    /// What a service is doing. A board does not know this until a master has sent it the table.
    ServiceState {
        /// The service is being removed.
        Removing = "removing",
        /// An operator has stopped the service, and it has not ended yet.
        Stopping = "stopping",
        /// An operator has stopped the service.
        Stopped = "stopped",
        /// The board of the service is down.
        Down = "down",
        /// The service runs.
        Running = "running",
        /// The service is starting, perhaps after a failure.
        Starting = "starting",
        /// The service is a job between two runs.
        Idle = "idle",
        /// The service is frozen until its board has a lease again.
        Paused = "paused",
    }
}

states! {
    /// Whether a board takes part in the mesh.
    BoardState {
        /// The board answers.
        Up = "up",
        /// Another member has lost contact with the board.
        Suspect = "suspect",
        /// The board was declared down.
        Down = "down",
        /// The board is suspended to save power.
        Asleep = "asleep",
        /// The board has left the mesh, or was revoked.
        Left = "left",
    }
}

states! {
    /// Whether the board that answers has a connection to a member.
    LinkState {
        /// The member is the board that answers.
        Local = "self",
        /// A connection is open.
        Linked = "linked",
        /// The member is known only through other members.
        Unlinked = "-",
    }
}

states! {
    /// What a successful fsync guarantees to a service with the write log.
    FsyncState {
        /// The data is on the ready standby.
        Protected = "protected",
        /// For now, the data may be on one board only.
        Unprotected = "unprotected",
        /// Each fsync blocks until there is a standby.
        Waiting = "waiting",
        /// The service is configured not to wait for a standby.
        Local = "local",
        /// The board cannot intercept the fsyncs of the service.
        Off = "off",
    }
}

states! {
    /// The role of a board that stores a state of a service.
    BoardRole {
        /// The board runs the service.
        Active = "active",
        /// The board takes over if the active fails.
        Standby = "standby",
        /// The board is neither active nor standby.
        Other = "other",
    }
}

impl<W> InstanceView<W> {
    /// The field `state` as an enum.
    pub fn service_state(&self) -> ServiceState {
        ServiceState::from_name(self.state)
    }

    /// The field `fsync` as an enum. None: the instance has no write log.
    pub fn fsync_state(&self) -> Option<FsyncState> {
        (!self.fsync.is_empty()).then(|| FsyncState::from_name(&self.fsync))
    }
}

impl<W> NodeView<W> {
    /// The field `state` as an enum.
    pub fn board_state(&self) -> BoardState {
        BoardState::from_name(self.state)
    }

    /// The field `path` as an enum.
    pub fn link_state(&self) -> LinkState {
        LinkState::from_name(self.path)
    }
}

impl StateView {
    /// The field `role` as an enum.
    pub fn board_role(&self) -> BoardRole {
        BoardRole::from_name(&self.role)
    }
}

/// Reads a [`StateName`]. A name from a later release becomes [`UNKNOWN`].
pub(super) fn one_of_names<'de, D: Deserializer<'de>>(from: D) -> Result<StateName, D::Error> {
    let name = String::deserialize(from)?;
    let candidates = [
        ServiceState::from_name(&name).name(),
        BoardState::from_name(&name).name(),
        LinkState::from_name(&name).name(),
    ];
    Ok(candidates.into_iter().find(|known| *known == name).unwrap_or(UNKNOWN))
}
