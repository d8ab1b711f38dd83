//! A program without the feature `containers`.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use hedgerow_copies::messages::WireError;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_network::swarm::{BulkStream, Swarm};

/// There are none.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Images {}

impl Images {
    pub(super) fn at(_: &Path, _: NodeId) -> Option<Arc<Self>> {
        None
    }

    pub(super) fn clean_up(&self, _: Vec<String>) {
        match *self {}
    }

    #[expect(clippy::unused_async, reason = "the signature of the other module")]
    pub(crate) async fn serve(self: Arc<Self>, _: NodeId, _: BulkStream) -> Result<(), WireError> {
        match *self {}
    }

    pub(crate) fn unused(&self, _: &[String], _: bool, _: bool) -> Result<u64, Infallible> {
        match *self {}
    }

    pub(crate) fn activity(&self, _: &str) -> Option<String> {
        match *self {}
    }

    pub(crate) fn having(&self, _: Vec<String>) -> Vec<String> {
        match *self {}
    }

    pub(crate) fn pack(&self, _: &Path) -> Result<Seed, Infallible> {
        match *self {}
    }

    #[cfg(feature = "control")]
    pub(crate) fn take_files(&self, _: std::fs::File) -> Result<Seed, Infallible> {
        match *self {}
    }

    pub(crate) fn pull(
        &self,
        _: &Image,
        _: &Logins,
        _: &Swarm,
        _: &dyn Fn(u64, u64),
    ) -> Result<(), Infallible> {
        match *self {}
    }

    pub(crate) fn import(&self, _: &Path) -> Result<String, Infallible> {
        match *self {}
    }
}
