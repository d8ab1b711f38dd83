//! Finds and removes the data and images that no service needs.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use hedgerow::control::schema::{BoardState, NodeView};
use hedgerow::orders::{Leftover, Orders};
use schemars::JsonSchema;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::instances;
use crate::base::names::{Lifetime, ShortName};
use crate::operations::board_lookup;

/// How many boards are asked at the same time.
const BOARDS_AT_ONCE: usize = 8;

/// The options of `prune`.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct PruneArgs {
    /// Only the data of this service, and no images.
    #[arg(value_name = "SERVICE")]
    pub(crate) name: Option<ShortName>,
    /// Only data that was set aside longer ago, such as 24h or 30d, and no images.
    #[arg(long, value_name = "TIME")]
    pub(crate) older_than: Option<Lifetime>,
    /// Only entries with stored snapshots, and no plain files or images.
    #[arg(long)]
    pub(crate) states: bool,
    /// Only on this board [default: all boards, or this one if it has no operator's key].
    #[arg(long)]
    pub(crate) board: Option<String>,
    /// List it, and remove nothing.
    #[arg(long, short = 'n', conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short, visible_alias = "force", visible_short_alias = 'f')]
    pub(crate) yes: bool,
}

/// `hedgerow prune`.
#[derive(Serialize)]
pub(crate) struct Pruned {
    /// `listed` or `pruned`.
    pub(crate) done: &'static str,
    /// What was listed or removed.
    pub(crate) items: Vec<Item>,
    /// The total size of `items`.
    pub(crate) bytes: u64,
    /// The boards that were not asked, or did not answer.
    pub(crate) skipped: Vec<Skipped>,
    /// The further instances of the named service that have data. Such a name may also be that of another service, so the user
    /// must give it.
    #[serde(skip)]
    pub(crate) further: BTreeSet<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Item {
    pub(crate) board: String,
    #[serde(flatten)]
    pub(crate) left: Leftover,
    /// The index of the item's board in the list of queried boards.
    #[serde(skip)]
    asked: usize,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Skipped {
    pub(crate) board: String,
    pub(crate) why: String,
}

/// The boards that were asked, and their leftovers.
///
/// # Errors
/// The named board does not answer.
pub(crate) async fn find(
    context: &Context,
    args: &mut PruneArgs,
) -> Outcome<(Vec<NodeView>, Pruned)> {
    if let Some(name) = &mut args.name {
        *name = instances::shown(context, name).await;
    }
    let orders = context.orders();
    let boards: Vec<NodeView> = match &args.board {
        Some(board) => vec![board_lookup::board(context, board).await?],
        None => context.client().get("/v1/nodes").await?,
    };
    let found = list(&orders, &boards, args).await?;
    Ok((boards, found))
}

/// Removes what [`find`] has found. Afterwards, `found` lists only the removed items.
///
/// # Errors
/// Something cannot be removed.
pub(crate) async fn remove(context: &Context, boards: &[NodeView], found: &mut Pruned) -> Outcome {
    let orders = context.orders();
    let mut faults = Vec::new();
    for (asked, board) in boards.iter().enumerate() {
        let here = found.items.iter().filter(|it| it.asked == asked);
        let ids: Vec<&str> = here.map(|it| &*it.left.id).collect();
        let failed = orders.prune(board, &ids).await.unwrap_or_else(|error| {
            ids.iter().map(|id| ((*id).to_owned(), error.to_string())).collect()
        });
        found
            .items
            .retain(|it| it.asked != asked || failed.iter().all(|(id, _)| *id != it.left.id));
        faults.extend(failed.iter().map(|(_, why)| format!("{}: {why}", board.name)));
    }
    (found.done, found.bytes) = ("pruned", bytes_of(&found.items));
    faults.dedup();
    match faults.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(format!("not everything was removed. {}", faults.join(". ")))),
    }
}

async fn list(orders: &Orders, boards: &[NodeView], args: &PruneArgs) -> Outcome<Pruned> {
    let is_chosen = |it: &Leftover| {
        let is_old = |limit: Lifetime| matches!(limit, Lifetime::Seconds(s) if it.age >= Some(s));
        args.name.as_ref().is_none_or(|name| it.service == Some(name.to_string()))
            && args.older_than.is_none_or(is_old)
            && (!args.states || it.reason == "states")
    };
    let members =
        boards.iter().enumerate().filter(|(_, board)| board.board_state() != BoardState::Left);
    let answers = stream::iter(members).map(async |(asked, board)| {
        let is_asked = !matches!(board.board_state(), BoardState::Down | BoardState::Asleep)
            || args.board.is_some();
        (asked, board, if is_asked { Some(orders.leftovers(board).await) } else { None })
    });
    let mut answers = answers.buffered(BOARDS_AT_ONCE);
    let (mut items, mut skipped, mut further) = (Vec::new(), Vec::new(), BTreeSet::new());
    let is_numbered_instance = |name: &String| {
        args.name
            .as_ref()
            .is_some_and(|service| instances::is_numbered_instance(name, &service.to_string()))
    };
    while let Some((asked, NodeView { name, me, .. }, answer)) = answers.next().await {
        let why = match answer {
            Some(Ok(all)) => {
                further.extend(
                    all.iter().filter_map(|it| it.service.clone()).filter(is_numbered_instance),
                );
                let chosen = all.into_iter().filter(is_chosen);
                items.extend(chosen.map(|left| Item { board: name.clone(), left, asked }));
                continue;
            }
            Some(Err(error)) if *me || args.board.is_some() => return Err(error.into()),
            Some(Err(error)) if error.code() == "no-operator" => {
                "this board has no operator's key".to_owned()
            }
            Some(Err(error)) => error.to_string(),
            None => "it is down".to_owned(),
        };
        skipped.push(Skipped { board: name.clone(), why });
    }
    Ok(Pruned { done: "listed", bytes: bytes_of(&items), items, skipped, further })
}

fn bytes_of(items: &[Item]) -> u64 {
    items.iter().fold(0, |sum, it| sum.saturating_add(it.left.bytes))
}
