//! The orders about a service that exists.

use std::collections::BTreeMap;

use aide::axum::ApiRouter;
use aide::axum::routing::{delete_with, post_with};
use hedgerow::control::schema::{InstanceView, RouteView};
use hedgerow::orders::weights_by_hand;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::run::{Ran, ran};
use super::work::{Optional, Order, Ordered, plain};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;
use crate::operations::service::{self, lifecycle, placement, route};
use crate::operations::{maintenance, revisions, states};
use crate::web::problem::{Body, Path, Query};

#[derive(Deserialize, JsonSchema)]
struct Removal {
    /// Do not wait for the boards of the service, because they are gone permanently.
    #[serde(default)]
    force: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RestartOrder {
    /// Only this container.
    #[schemars(with = "Option<String>")]
    container: Option<ShortName>,
    /// For a service that runs everywhere: the board on which it is restarted.
    #[schemars(with = "Option<String>")]
    board: Option<ShortName>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct MoveOrder {
    /// The name or id of a board. The default is the standby.
    #[schemars(with = "Option<String>")]
    to: Option<ShortName>,
    /// As `hedgerow failover --fast`.
    fast: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ScaleOrder {
    /// The number of replicas or shards.
    count: u16,
}

/// Set either `policy` or `weights`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RouteOrder {
    /// `equal`, `cpu`, `latency`, or `auto` for the policy of the file.
    policy: Option<String>,
    /// The weight of each instance, such as `{"web.0": 1, "web.1": 4}`. 0 drains it.
    weights: Option<BTreeMap<String, u8>>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RollbackOrder {
    /// The default is the revision that ran before.
    revision: Option<u32>,
    /// Continue although that revision drops a volume with data. That data is kept until it is pruned.
    set_aside: bool,
    /// Also return to the data that the revision had when it was replaced. The newer data is set aside.
    with_data: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RestoreOrder {
    /// A `state` of `/v1/states/{service}`, or a time as for `hedgerow restore --at`.
    state: String,
}

#[derive(Serialize, JsonSchema)]
struct Moved {
    /// The board that runs the service, if already known.
    to: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Scaled {
    /// The instances, with the shards that are stopped.
    instances: Vec<InstanceView>,
}

#[derive(Serialize, JsonSchema)]
struct Routed {
    /// The ports of the service.
    routes: Vec<RouteView>,
}

#[derive(Serialize, JsonSchema)]
struct RolledBack {
    /// The number of the revision that was ordered again.
    revision: u32,
    #[serde(flatten)]
    ran: Ran,
}

#[derive(Serialize, JsonSchema)]
struct NewImages {
    /// The new digest of each image that has changed.
    images: BTreeMap<String, String>,
}

#[derive(Serialize, JsonSchema)]
struct Restored {
    /// The snapshot from which the service starts again.
    state: String,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let orders = [
        ("", delete_with(remove, about("remove", "Remove a service. Its data is set aside"))),
        ("/start", post_with(start, about("start", "Start a stopped service, or run a job now"))),
        ("/stop", post_with(stop, about("stop", "Stop a service. Its data is kept"))),
        ("/restart", post_with(restart, about("restart", "Restart a service or one container"))),
        ("/move", post_with(move_to, about("move", "Move a service to another board"))),
        ("/scale", post_with(scale, about("scale", "Change the number of instances"))),
        ("/route", post_with(steer, about("route", "Set the policy or the weights of instances"))),
        ("/rollback", post_with(rollback, about("rollback", "Run an earlier revision again"))),
        ("/pull", post_with(pull, about("pull", "Give a service the newest images for its tags"))),
        ("/restore", post_with(restore, about("restore", "Start again from an older snapshot"))),
        ("/checkpoint", post_with(checkpoint, about("checkpoint", "Make a checkpoint now"))),
    ];
    orders.into_iter().fold(ApiRouter::new(), |all, (end, order)| {
        all.api_route(&format!("/v1/services/{{service}}{end}"), order)
    })
}

async fn remove(order: Order, Path(path): Path<Service>, Query(how): Query<Removal>) -> Ordered {
    let target = path.target(None);
    order
        .urgent()
        .give_plain(async move |it| lifecycle::remove_one(it, &target, how.force).await)
        .await
}

async fn start(order: Order, Path(path): Path<Service>) -> Ordered {
    order.give_plain(async move |it| lifecycle::start_one(it, &path.target(None)).await).await
}

async fn stop(order: Order, Path(path): Path<Service>) -> Ordered {
    order
        .urgent()
        .give_plain(async move |it| lifecycle::stop_one(it, &path.target(None)).await)
        .await
}

async fn restart(
    order: Order,
    Path(path): Path<Service>,
    Optional(how): Optional<RestartOrder>,
) -> Ordered {
    let (target, board) = (path.target(how.container), how.board.map(|it| it.to_string()));
    let restart = async move |context: &Context| {
        let mut sentences = Vec::new();
        let on_restarted = |result: OrderResult<_>| {
            context.note(&result.sentence);
            sentences.push(result.sentence);
            Ok(())
        };
        lifecycle::restart_target(context, &target, board.as_deref(), on_restarted).await?;
        Ok(plain(sentences.join(" ")))
    };
    order.give(restart).await
}

async fn move_to(
    order: Order,
    Path(path): Path<Service>,
    Optional(how): Optional<MoveOrder>,
) -> Ordered<Moved> {
    let to = how.to.map(|it| it.to_string());
    let work = async move |context: &Context| {
        let result = service::failover(context, &path.service, to.as_deref(), how.fast).await?;
        Ok(result.map(|it| Moved { to: it.to }))
    };
    order.give(work).await
}

async fn scale(
    order: Order,
    Path(path): Path<Service>,
    Body(how): Body<ScaleOrder>,
) -> Ordered<Scaled> {
    let scale = async move |context: &Context| {
        let result = placement::scale_to(context, &path.service, how.count.into()).await?;
        Ok(result.map(|it| Scaled { instances: it.instances }))
    };
    order.give(scale).await
}

async fn steer(
    order: Order,
    Path(path): Path<Service>,
    Body(how): Body<RouteOrder>,
) -> Ordered<Routed> {
    let steer = async move |context: &Context| {
        let steering = match (how.policy, how.weights) {
            (Some(policy), None) => route::policy(&policy)?,
            (None, Some(weights)) => {
                let weights: Vec<_> = weights.iter().map(|(name, it)| (&**name, *it)).collect();
                weights_by_hand(&path.service.to_name(), weights)?
            }
            _ => {
                return Err(Failure::new(
                    Exit::Usage,
                    "usage",
                    "give either `policy` or `weights`",
                ));
            }
        };
        let result = route::steer(context, &path.service, steering).await?;
        Ok(result.map(|it| Routed { routes: it.routes }))
    };
    order.give(steer).await
}

async fn rollback(
    order: Order,
    Path(path): Path<Service>,
    Optional(how): Optional<RollbackOrder>,
) -> Ordered<RolledBack> {
    let name = path.service.to_name();
    let rollback = async move |context: &Context| {
        let (revision, started, sentence) =
            revisions::roll_back(context, &name, how.revision, (how.with_data, how.set_aside))
                .await?;
        let value = RolledBack { revision, ran: ran(context, started).value };
        Ok(OrderResult { value, sentence })
    };
    order.give(rollback).await
}

async fn pull(order: Order, Path(path): Path<Service>) -> Ordered<NewImages> {
    let name = path.service.to_name();
    let pull = async move |context: &Context| {
        let images = context.orders().pull(&name).await?.images;
        Ok(OrderResult { sentence: revisions::pulled(&name, &images), value: NewImages { images } })
    };
    order.give(pull).await
}

async fn restore(
    order: Order,
    Path(path): Path<Service>,
    Body(how): Body<RestoreOrder>,
) -> Ordered<Restored> {
    let at = how.state.parse().map_err(|why: String| Failure::new(Exit::Usage, "usage", why))?;
    let restore = async move |context: &Context| {
        Ok(states::restore(context, &path.service, at)
            .await?
            .map(|it| Restored { state: it.state }))
    };
    order.give(restore).await
}

async fn checkpoint(order: Order, Path(path): Path<Service>) -> Ordered {
    order.give_plain(async move |it| maintenance::checkpoint(it, &path.service).await).await
}
