//! The routes of a [federation](crate::federation). Both nodes of a gateway have them.
//!
//! | method | path | answer |
//! |---|---|---|
//! | GET | `/v1/clusters` | every cluster |
//! | POST | `/v1/clusters/{mesh}/boards/{node}` | upgrades the connection to a stream to the TCP port of that board |
//! | POST | `/v1/clusters/{mesh}/backups` | the same for the backups that this cluster has there. Only the cluster's node has it |

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{get, post};
use hedgerow_core::base::id::{MeshId, NodeId};
use tokio::time::timeout;

use super::{NodeClient, Problem, REMOTE_TIMEOUT, answer};
use crate::api::remote::{is_gateway, join, reader_job};
use crate::federation::{Federation, GatewayRequest, Shared};

/// The path prefixes that a client of the federation may request. None of them lets a gateway fetch or run anything.
const FOR_CLIENTS: [&str; 14] = [
    "/v1/clusters",
    "/v1/status",
    "/v1/nodes",
    "/v1/instances",
    "/v1/why/",
    "/v1/ping/",
    "/v1/events",
    "/v1/version",
    "/v1/revocations",
    "/v1/revoke",
    "/v1/order",
    "/v1/remote/",
    "/v1/updates",
    UPLOAD,
];
const UPLOAD: &str = "/v1/upload/update";

#[derive(Clone)]
struct Board {
    federation: Federation,
    node: NodeClient,
    for_services: bool,
}

/// Adds the routes to those of a node.
pub(in crate::api) fn add(
    router: Router,
    node: &NodeClient,
    federation: &Federation,
    for_services: bool,
) -> Router {
    let (federation, node) = (federation.clone(), node.clone());
    let own = Router::new()
        .route("/v1/clusters", get(list))
        .route("/v1/clusters/{mesh}/boards/{node}", post(board))
        .route("/v1/clusters/{mesh}/backups", post(backups))
        .method_not_allowed_fallback(super::no_such_method)
        .with_state(Board { federation, node, for_services });
    router.merge(own)
}

/// On the second node of a gateway, clients get only [`FOR_CLIENTS`].
pub(in crate::api) fn limit_clients(
    router: Router,
    node: &NodeClient,
    federation: &Federation,
) -> Router {
    match is_gateway(node) {
        true => router.layer(middleware::from_fn_with_state(federation.clone(), guard)),
        false => router,
    }
}

async fn guard(
    State(federation): State<Federation>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let path = request.uri().path();
    if path == UPLOAD && !federation.gateway().is_some_and(|it| it.stores_releases()) {
        return Err(refused("this gateway stores no releases of that repository: push on the hub"));
    } else if !FOR_CLIENTS.iter().any(|it| path.starts_with(it)) {
        return Err(refused("a federation runs nothing: name a cluster with --mesh"));
    }
    Ok(next.run(request).await)
}

async fn list(State(board): State<Board>) -> Result<Response, Problem> {
    answer(&&*board.gateway()?.clusters())
}

async fn board(
    State(board): State<Board>,
    Path((mesh, node)): Path<(MeshId, NodeId)>,
    request: Request,
) -> Result<Response, Problem> {
    if board.for_services {
        return Err(refused("a service may not reach other clusters"));
    }
    board.send(mesh, GatewayRequest::Board(node), request).await
}

async fn backups(
    State(board): State<Board>,
    Path(mesh): Path<MeshId>,
    request: Request,
) -> Result<Response, Problem> {
    if is_gateway(&board.node) {
        return Err(refused("only a cluster itself reaches its backups"));
    } else if board.for_services && reader_job(&board.node, request.headers()).await.is_none() {
        return Err(refused("a service may not reach the backups"));
    }
    board.send(mesh, GatewayRequest::Backups, request).await
}

impl Board {
    fn gateway(&self) -> Result<Arc<Shared>, Problem> {
        self.federation.gateway().ok_or_else(|| {
            let message = "this board is not a gateway of a federation: use a board that has run \
                           `hedgerow federation join`";
            Problem::new(StatusCode::NOT_FOUND, "no-federation", message)
        })
    }

    async fn send(
        &self,
        mesh: MeshId,
        target: GatewayRequest,
        request: Request,
    ) -> Result<Response, Problem> {
        let gateway = self.gateway()?;
        let far = async {
            let sent = timeout(REMOTE_TIMEOUT, gateway.send(mesh, target)).await;
            let unreachable = |why: &str| Problem::new(StatusCode::BAD_GATEWAY, "unreachable", why);
            let sent = sent.map_err(|_| unreachable("no gateway answers"))?;
            sent.map_err(|error| unreachable(&error.to_string()))
        };
        join(&self.node, request, far).await
    }
}

fn refused(message: &str) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "refused", message)
}
