//! `df` and `volume`: what takes the space of the disks.

use futures::{StreamExt as _, stream};
use hedgerow::control::schema::BoardState;
use hedgerow::orders::BoardUsage;
use hedgerow_core::interface::io::NodeView;
use indicatif::HumanBytes;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::ShortName;
use crate::base::text::{Table, wrap};
use crate::operations::board_lookup;
use crate::operations::service::reset::reset_volume;

const BOARDS_AT_ONCE: usize = 8;
const DF_NOTE: &str = "History gives way when its space is needed. `prune` removes what is PRUNABLE: data that is set \
                       aside, and unused images.";

/// The subcommands of `volume`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum VolumeCommand {
    /// List the volumes of all services, with their sizes.
    Ls,
    /// Empty one volume of a service. Its files are set aside, and the service restarts.
    Reset {
        /// The service, or a shard such as db.2.
        service: ShortName,
        /// The volume, as `volume ls` names it.
        volume: String,
        /// Leave out the files of the image, so that `cp` can fill the volume of a stopped service.
        #[arg(long)]
        empty: bool,
    },
}

/// `hedgerow df`.
#[derive(Default, Serialize)]
struct Usage {
    boards: Vec<Board>,
    /// The boards that have not answered.
    skipped: Vec<Skipped>,
}

#[derive(Serialize)]
struct Board {
    board: String,
    #[serde(flatten)]
    usage: BoardUsage,
}

#[derive(Serialize)]
struct Skipped {
    board: String,
    why: String,
}

/// `hedgerow volume ls`.
#[derive(Serialize)]
struct Volumes {
    volumes: Vec<Volume>,
    /// The boards that have not answered.
    skipped: Vec<Skipped>,
}

#[derive(Serialize)]
struct Volume {
    instance: String,
    volume: String,
    bytes: u64,
    /// The board that runs the instance.
    board: String,
}

/// Shows what fills the disk of each board, or of the named one.
///
/// # Errors
/// No agent answers, the named board does not, or this computer has no operator's key.
pub(crate) async fn df(context: &Context, board: Option<&str>) -> Outcome {
    context.show(&measure(context, board).await?, |Usage { boards, skipped }| {
        let size = |bytes| HumanBytes(bytes).to_string();
        let mut disks = Table::new(&[
            "BOARD",
            "DISK",
            "FREE",
            "DATA",
            "HISTORY",
            "IMAGES",
            "SET ASIDE",
            "PRUNABLE",
        ]);
        let mut services = Table::new(&["SERVICE", "BOARD", "ROLE", "DATA", "HISTORY"]);
        for Board { board, usage } in boards {
            for (name, sizes) in disks_of(board, usage) {
                disks.row([name].into_iter().chain(sizes.map(size)).collect());
            }

            for it in &usage.instances {
                let history = it.history_bytes.map_or("unknown".to_owned(), size);
                services.row(vec![
                    it.instance.clone(),
                    board.clone(),
                    it.role.clone(),
                    size(it.data_bytes),
                    history,
                ]);
            }
        }

        let has_services = boards.iter().any(|it| !it.usage.instances.is_empty());
        let services =
            if has_services { format!("\n{}", services.render()) } else { String::new() };
        format!("{}{services}\n{}{}", disks.render(), left_out(skipped), wrap(DF_NOTE, 2))
    })
}

/// The rows of one board in the table of disks.
fn disks_of(board: &str, usage: &BoardUsage) -> Vec<(String, [u64; 7])> {
    let used_on = |disk: Option<&str>| {
        let instances = usage.instances.iter().filter(|it| it.disk.as_deref() == disk);
        let history = instances.clone().filter_map(|it| it.history_bytes).sum();
        (instances.map(|it| it.data_bytes).sum(), history)
    };

    let BoardUsage {
        disk_bytes, free_bytes, images_bytes, set_aside_bytes, prunable_bytes, ..
    } = *usage;
    let (data, history) = used_on(None);
    let first =
        [disk_bytes, free_bytes, data, history, images_bytes, set_aside_bytes, prunable_bytes];

    let further = usage.further_disks.iter().map(|it| {
        let ((data, history), set_aside) = (used_on(Some(&it.path)), it.set_aside_bytes);
        let sizes = [it.disk_bytes, it.free_bytes, data, history, 0, set_aside, set_aside];
        let missing = if it.is_missing { " (missing)" } else { "" };
        (format!("{board}:{}{missing}", it.path.escape_debug()), sizes)
    });
    [(board.to_owned(), first)].into_iter().chain(further).collect()
}

/// Lists the volumes, or resets one.
///
/// # Errors
/// As for [`df`]; or there is no such volume.
pub(crate) async fn volume(context: &Context, command: VolumeCommand) -> Outcome {
    match command {
        VolumeCommand::Ls => list_volumes(context).await,
        VolumeCommand::Reset { service, volume, empty } => {
            context.show_result(&reset_volume(context, &service, &volume, empty).await?)
        }
    }
}

/// Lists the volumes on the boards that run their services.
async fn list_volumes(context: &Context) -> Outcome {
    let Usage { boards, skipped } = measure(context, None).await?;
    let mut volumes = Vec::new();
    for Board { board, usage } in boards {
        for it in usage.instances.into_iter().filter(|it| it.role == "active") {
            for (volume, bytes) in it.volumes {
                volumes.push(Volume {
                    instance: it.instance.clone(),
                    volume,
                    bytes,
                    board: board.clone(),
                });
            }
        }
    }
    volumes.sort_by(|one, other| one.instance.cmp(&other.instance));

    context.show(&Volumes { volumes, skipped }, |Volumes { volumes, skipped }| {
        let mut table = Table::new(&["SERVICE", "VOLUME", "SIZE", "BOARD"]);
        for Volume { instance, volume, bytes, board } in volumes {
            table.row(vec![
                instance.clone(),
                volume.clone(),
                HumanBytes(*bytes).to_string(),
                board.clone(),
            ]);
        }
        table.render() + &left_out(skipped)
    })
}

/// The instances of each board are sorted by their size, largest first.
async fn measure(context: &Context, board: Option<&str>) -> Outcome<Usage> {
    let mut boards: Vec<NodeView> = match board {
        Some(board) => vec![board_lookup::board(context, board).await?],
        None => context.client().get("/v1/nodes").await?,
    };
    boards.retain(|it| it.board_state() != BoardState::Left);
    let orders = context.orders();
    orders.operator().await?;

    let answers = stream::iter(&boards).map(async |it| match it.board_state() {
        BoardState::Down | BoardState::Asleep if board.is_none() => (it, None),
        _ => (it, Some(orders.usage(it).await)),
    });
    let (mut answers, mut all) = (answers.buffered(BOARDS_AT_ONCE), Usage::default());
    while let Some((NodeView { name, .. }, answer)) = answers.next().await {
        let why = match answer {
            Some(Ok(mut usage)) => {
                usage.instances.sort_by_key(|it| {
                    std::cmp::Reverse(it.data_bytes.saturating_add(it.history_bytes.unwrap_or(0)))
                });
                all.boards.push(Board { board: name.clone(), usage });
                continue;
            }
            Some(Err(error)) if board.is_some() => return Err(error.into()),
            Some(Err(error)) => error.to_string(),
            None => "it is down".to_owned(),
        };
        all.skipped.push(Skipped { board: name.clone(), why });
    }
    Ok(all)
}

fn left_out(skipped: &[Skipped]) -> String {
    let line = |Skipped { board, why }: &Skipped| {
        format!("{}\n", wrap(&format!("Without {board}: {why}."), 2).trim_end())
    };
    skipped.iter().map(line).collect()
}
