//! Connects a client to boards that it cannot dial, through the federation.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hedgerow::client::Detour;
use hedgerow::net::remote::Stream;
use hedgerow_core::base::id::{MeshId, NodeId};

use super::Client;

/// Opens streams to boards through the API of the federation.
#[derive(Debug)]
struct FederationDetour(Client);

/// Creates an indirect route to boards, through the API of the federation.
pub(crate) fn detour(federation: Client) -> Arc<dyn Detour> {
    Arc::new(FederationDetour(federation))
}

impl Detour for FederationDetour {
    fn open(&self, mesh: MeshId, board: NodeId) -> BoxFuture<'_, Result<Box<dyn Stream>, String>> {
        let open = async move {
            let mesh = hedgerow::federation::full_id(mesh);
            let stream = self.0.upgrade(&format!("/v1/clusters/{mesh}/boards/{board}")).await;
            Ok(Box::new(stream.map_err(|failure| failure.message)?) as _)
        };
        open.boxed()
    }
}
