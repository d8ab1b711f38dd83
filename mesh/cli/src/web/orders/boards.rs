//! The orders about boards, and about the whole mesh.

use aide::axum::ApiRouter;
use aide::axum::routing::post_with;
use indicatif::HumanBytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::about;
use super::work::{Optional, Order, Ordered, plain};
use crate::base::context::Context;
use crate::base::names::{Lifetime, ShortName};
use crate::base::output::{OrderResult, PlannedMove};
use crate::operations::power::{self, PowerArgs, Verb};
use crate::operations::prune::{self, Item, PruneArgs, Skipped};
use crate::operations::service::placement;
use crate::operations::{self, maintenance, rollout};
use crate::web::problem::{Body, Path};

#[derive(Deserialize, JsonSchema)]
struct Board {
    /// The name of a board, or the beginning of its id.
    board: String,
}

#[derive(Deserialize, JsonSchema)]
struct Package {
    /// The name of a package.
    package: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RebalanceOrder {
    /// Only list the moves.
    dry_run: bool,
}

/// `dry_run` has no default, so that an empty body removes nothing.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PruneOrder {
    /// Only list what would be removed permanently.
    dry_run: bool,
    /// Only the data of this service, and no images.
    #[schemars(with = "Option<String>")]
    service: Option<ShortName>,
    /// Only on this board.
    #[schemars(with = "Option<String>")]
    board: Option<ShortName>,
    /// Only data that was set aside more than this many seconds ago, and no images.
    older_than_seconds: Option<u64>,
}

/// As `hedgerow recover`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RecoverOrder {
    /// The service. Without it, the whole mesh continues with the board behind the API.
    #[schemars(with = "Option<String>")]
    service: Option<ShortName>,
    /// The board that is to run the service.
    #[schemars(with = "Option<String>")]
    from: Option<ShortName>,
    /// For the whole mesh: the boards that are gone permanently.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    dead: Vec<ShortName>,
    /// Must be true: a recovery may lose changes, and a service may run twice if its board still runs.
    force: bool,
}

#[derive(Serialize, JsonSchema)]
struct Moves {
    moves: Vec<PlannedMove>,
}

#[derive(Serialize, JsonSchema)]
struct Leftovers {
    /// What was listed or removed.
    items: Vec<Item>,
    /// The total size of the items.
    bytes: u64,
    /// The boards that did not answer.
    skipped: Vec<Skipped>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let orders = [
        (
            "/v1/boards/{board}/drain",
            post_with(drain::<true>, about("drain", "Move everything off a board")),
        ),
        ("/v1/boards/{board}/undrain", post_with(drain::<false>, about("undrain", "End a drain"))),
        (
            "/v1/boards/{board}/forget",
            post_with(forget, about("forget", "Remove a board that is gone permanently")),
        ),
        (
            "/v1/boards/{board}/sleep",
            post_with(
                |it, path| switch(it, path, Verb::Sleep),
                about("sleep", "Let a board sleep"),
            ),
        ),
        (
            "/v1/boards/{board}/wake",
            post_with(|it, path| switch(it, path, Verb::Wake), about("wake", "Wake a board")),
        ),
        (
            "/v1/boards/{board}/cycle",
            post_with(
                |it, path| switch(it, path, Verb::Cycle),
                about("cycle", "Power-cycle a board that is down"),
            ),
        ),
        ("/v1/rebalance", post_with(rebalance, about("rebalance", "Spread the services better"))),
        (
            "/v1/prune",
            post_with(
                prune,
                about("prune", "List or remove data that is set aside, and unused images"),
            ),
        ),
        (
            "/v1/recover",
            post_with(recover, about("recover", "Continue after boards are gone permanently")),
        ),
        (
            "/v1/updates/{package}/pause",
            post_with(
                pause,
                about("pause", "Pause a rollout: no further board installs the release"),
            ),
        ),
    ];
    orders.into_iter().fold(ApiRouter::new(), |all, (path, order)| all.api_route(path, order))
}

async fn drain<const DRAINED: bool>(order: Order, Path(path): Path<Board>) -> Ordered {
    order.give_plain(async move |it| maintenance::drain(it, &path.board, DRAINED).await).await
}

async fn forget(order: Order, Path(path): Path<Board>) -> Ordered {
    order.give_plain(async move |it| maintenance::forget(it, &path.board).await).await
}

async fn switch(order: Order, Path(Board { board }): Path<Board>, action: Verb) -> Ordered {
    let args = PowerArgs { board, action, no_wait: true };
    order.give_plain(async move |it| power::order(it, &args).await).await
}

async fn rebalance(order: Order, Optional(how): Optional<RebalanceOrder>) -> Ordered<Moves> {
    let rebalance = async move |context: &Context| {
        let plan = placement::plan(context, how.dry_run).await?;
        let result = placement::execute(context, &plan, how.dry_run).await;
        placement::all_moved(context, &result.value)?;
        Ok(result.map(|it| Moves { moves: it.moves }))
    };
    order.give(rebalance).await
}

async fn prune(order: Order, Body(how): Body<PruneOrder>) -> Ordered<Leftovers> {
    let mut args = PruneArgs::default();
    (args.name, args.board) = (how.service, how.board.map(|it| it.to_string()));
    args.older_than = how.older_than_seconds.map(Lifetime::Seconds);
    let prune = async move |context: &Context| {
        let (boards, mut found) = prune::find(context, &mut args).await?;
        if !how.dry_run && !found.items.is_empty() {
            prune::remove(context, &boards, &mut found).await?;
        }
        let verb = if how.dry_run { "This would remove" } else { "Removed" };
        let value = Leftovers { items: found.items, bytes: found.bytes, skipped: found.skipped };
        Ok(OrderResult { sentence: format!("{verb} {}.", HumanBytes(value.bytes)), value })
    };
    order.give(prune).await
}

async fn recover(order: Order, Body(how): Body<RecoverOrder>) -> Ordered {
    let dead: Vec<String> = how.dead.iter().map(ToString::to_string).collect();
    let from = how.from.map(|it| it.to_string());
    let recover = async move |context: &Context| {
        operations::recover::recover(
            context,
            how.service.as_ref(),
            from.as_deref(),
            &dead,
            how.force,
        )
        .await
    };
    order.give_plain(recover).await
}

async fn pause(order: Order, Path(Package { package }): Path<Package>) -> Ordered {
    let pause = async move |context: &Context| {
        rollout::pause(context, &package).await?;
        Ok(plain(format!("No further board begins with the release of {package}.")))
    };
    order.give(pause).await
}
