//! Release 0.1.0 needs this: gossip in wire version 1, which cannot skip an unknown fact.

use super::gossip::Fact;

impl Fact {
    /// This fact for a peer of wire version 1, if that version has this kind of fact.
    pub fn for_version_1(self) -> Option<Self> {
        match self {
            Self::Table(signed) => Some(Self::Chosen(Box::new(signed.announcement))),
            Self::Voters(_) | Self::Recovered(_) | Self::Forgotten(_) => None,
            other => Some(other),
        }
    }
}
