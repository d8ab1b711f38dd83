//! `hedgerow stats`: what services and boards use, in a table that refreshes.

mod tables;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use hedgerow::control::schema::Telemetry;
use hedgerow_core::base::id::NodeId;
use tokio::time::{MissedTickBehavior, interval};

use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::board_lookup;
use crate::operations::target::Target;

const REFRESH: Duration = Duration::from_secs(2);
/// Moves the cursor to the top, and clears the screen from there.
const CLEAR: &str = "\x1b[H\x1b[J";

#[derive(clap::Args, Debug)]
pub(crate) struct StatsArgs {
    /// Only these services, instances or containers; with --boards, only these boards.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Print the table once, and end.
    #[arg(long)]
    no_stream: bool,
    /// Show the boards in place of the services.
    #[arg(long)]
    boards: bool,
}

/// The boards and services that the command line selects. An empty list selects all.
#[derive(Default)]
struct Selection {
    boards: Vec<NodeId>,
    targets: Vec<Target>,
}

/// Shows the newest values, repeatedly unless `--no-stream` is given.
///
/// # Errors
/// No agent answers, or a name is unknown.
pub(crate) async fn stats(context: &Context, args: StatsArgs) -> Outcome {
    let mut ticks = interval(REFRESH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    let mut all = fetch(context).await?;
    let selection = Selection::of(context, &args, &all).await?;
    let table = if args.boards { tables::boards } else { tables::services };
    loop {
        selection.select(&mut all);
        if args.no_stream {
            return context.show(&all, table);
        }
        let text = match context.json {
            true => serde_json::to_string(&all).map_err(|it| Failure::failed(it.to_string()))?,
            false if io::stdout().is_terminal() => {
                // This text stays buffered until the first line is printed. That write reports any error.
                let _ = io::stdout().write_all(CLEAR.as_bytes());
                table(&all)
            }
            false => table(&all) + "\n",
        };
        print(&text)?;
        ticks.tick().await;
        all = fetch(context).await?;
    }
}

async fn fetch(context: &Context) -> Outcome<Telemetry> {
    context.client().get("/v1/telemetry").await.map_err(|failure| match &*failure.code {
        "no-such-path" => Failure::failed("the running board has no telemetry: update it"),
        _ => failure,
    })
}

impl Selection {
    async fn of(context: &Context, args: &StatsArgs, all: &Telemetry) -> Outcome<Self> {
        let mut selection = Self::default();
        for name in &args.names {
            if args.boards {
                selection.boards.push(board_lookup::board(context, name).await?.node);
                continue;
            }
            let mut target: Target =
                name.parse().map_err(|why: String| Failure::new(Exit::Usage, "usage", why))?;
            // A board lists a service with `everywhere` only if the service runs there, but its telemetry covers all
            // services.
            if !all.services.contains_key(&target.instance) {
                let known = target.known(context).await?;
                if known.container != target.container {
                    let instance = known.instances[0].service().to_owned();
                    target = Target { instance, container: known.container };
                }
            }
            check_container(&target, all)?;
            selection.targets.push(target);
        }
        Ok(selection)
    }

    fn select(&self, all: &mut Telemetry) {
        all.boards.retain(|it| self.boards.is_empty() || self.boards.contains(&it.node));
        if self.targets.is_empty() {
            return;
        }
        let matching = |names: [&str; 2]| -> Vec<&Target> {
            // The first instance has the name of its service. `NAME.0` selects only that instance.
            let is_first =
                |it: &str| names[0] == names[1] && it.strip_suffix(".0") == Some(names[0]);
            let fits = |it: &&Target| names.contains(&&*it.instance) || is_first(&it.instance);
            self.targets.iter().filter(fits).collect()
        };
        for board in &mut all.boards {
            board.traffic.retain(|it| !matching([&it.service, &it.instance]).is_empty());
            board.instances.retain(|name, it| {
                let targets = matching([name, &it.service]);
                it.containers.retain(|name, _| {
                    targets.iter().any(|it| it.container.as_ref().is_none_or(|it| it == name))
                });
                !targets.is_empty()
            });
        }
        all.services.retain(|name, _| self.targets.iter().any(|it| it.instance == *name));
    }
}

/// Only the board of an instance knows its containers. So any name is accepted for an instance that does not run.
fn check_container(target: &Target, all: &Telemetry) -> Outcome {
    let Some(container) = &target.container else { return Ok(()) };
    let mut instances = all.boards.iter().flat_map(|board| &board.instances);
    match instances.find(|(name, it)| **name == target.instance || it.service == target.instance) {
        Some((name, it)) if !it.containers.contains_key(container) => {
            let message = format!("`{name}` has no container called `{container}`");
            Err(Failure::new(Exit::NotFound, "not-found", message))
        }
        _ => Ok(()),
    }
}
