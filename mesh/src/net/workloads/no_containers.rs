//! A program without the feature `containers`.

use std::path::Path;
use std::sync::Arc;

use crate::net::copies::parts::Found;
use crate::net::swarm::Swarm;
use crate::proto::containers::{Image, Logins, Seed};
use crate::proto::id::NodeId;

/// There are none.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Images {}

impl Images {
    pub(super) fn at(_: &Path, _: NodeId) -> Option<Arc<Self>> {
        None
    }

    pub(super) fn tidy(&self, _: Vec<String>) {
        match *self {}
    }

    pub(crate) fn find(&self, _: &str, _: &NodeId) -> Found {
        match *self {}
    }

    pub(crate) fn pack(&self, _: &Path) -> Result<Seed, String> {
        match *self {}
    }

    pub(crate) fn pull(
        &self,
        _: &Image,
        _: &Logins,
        _: &Swarm,
        _: &dyn Fn(u64, u64),
    ) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn import(&self, _: &Path) -> Result<String, String> {
        match *self {}
    }
}
