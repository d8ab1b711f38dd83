//! A program without the feature `containers`.

use std::path::Path;
use std::sync::Arc;

use crate::net::copies::parts::Found;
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

    pub(crate) fn import(&self, _: &Path) -> Result<String, String> {
        match *self {}
    }
}
