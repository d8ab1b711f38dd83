//! `hedgerow leader`.

use hedgerow::control::schema::NodeView;
use hedgerow::control::schema::messaging::{LeaderView, Leading};
use hyper::Request;

use super::{print_json, show};
use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};

/// The commands of `hedgerow leader`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum LeaderCommand {
    /// Show which board leads, and its epoch.
    Show {
        /// The name of the leadership.
        leadership: String,
    },
    /// Wait for the election, print the epoch, and lead until this command ends.
    ///
    /// It fails when the leadership is lost. With `-o json`, it prints the time left about ten times in each lease.
    Hold {
        /// The name of the leadership.
        leadership: String,
    },
}

/// Runs one of the commands.
///
/// # Errors
/// No agent answers, nobody leads, or the leadership is lost.
pub(crate) async fn run(context: &Context, command: LeaderCommand) -> Outcome {
    match command {
        LeaderCommand::Show { leadership } => show_leader(context, &leadership).await,
        LeaderCommand::Hold { leadership } => hold(context, &leadership).await,
    }
}

async fn show_leader(context: &Context, name: &str) -> Outcome {
    let client = context.client();
    let leader: LeaderView = client.call(Request::get(path(name)), Vec::new()).await?;
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;

    show(context, &leader, |leader| {
        let board = nodes.iter().find(|node| Some(node.node.to_string()) == leader.board);
        let board = board.map_or("An unknown board", |node| &node.name);
        format!("{board} leads {name}, with the epoch {}.", leader.epoch)
    })
}

async fn hold(context: &Context, name: &str) -> Outcome {
    let mut events = context.client().events(Request::post(path(name))).await?;
    let mut is_announced = false;

    loop {
        let event = events.next().await?;
        match &*event.name {
            "leading" if context.json => print_json(&event.parse::<Leading>()?)?,
            "leading" if !is_announced => {
                print(&event.parse::<Leading>()?.epoch.to_string())?;
                is_announced = true;
            }
            "fenced" => {
                let message = format!("this board no longer leads {name}");
                return Err(Failure::new(Exit::Failed, "fenced", message));
            }
            _ => {}
        }
    }
}

fn path(name: &str) -> String {
    format!("/v1/leaders/{}", segment(name))
}
