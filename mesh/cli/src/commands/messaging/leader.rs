//! `hedgerow leader`.

use std::time::Duration;

use hedgerow::control::schema::NodeView;
use hedgerow::control::schema::messaging::{Accepted, LeaderView, Leading};
use hyper::Request;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, timeout, timeout_at};

use super::{print_json, show};
use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};

const RESIGN_TIMEOUT: Duration = Duration::from_secs(2);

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
    let listen =
        |kind| signal(kind).map_err(|it| Failure::failed(format!("cannot get signals: {it}")));
    let (mut interrupt, mut terminate) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);

    let mut receipt = None;
    tokio::select! {
        outcome = lead(context, name, &mut receipt) => return outcome,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }

    if let Some(receipt) = receipt {
        let resign = Request::post(format!("{}/resign/{}", path(name), segment(&receipt)));
        // Without an answer, the lease expires.
        let client = context.client();
        let _ = timeout(RESIGN_TIMEOUT, client.call::<Accepted>(resign, Vec::new())).await;
    }
    Ok(())
}

/// Fails when the leadership is over. The election sets `receipt`.
async fn lead(context: &Context, name: &str, receipt: &mut Option<String>) -> Outcome {
    let fenced =
        || Failure::new(Exit::Failed, "fenced", format!("this board no longer leads {name}"));
    let requested = Instant::now();
    let mut events = context.client().events(Request::post(path(name))).await?;
    let mut promised_until = None;

    loop {
        // An agent that is paused or cut off cannot send `fenced`.
        let event = match promised_until {
            Some(end) => timeout_at(end, events.next()).await.map_err(|_| fenced())??,
            None => events.next().await?,
        };
        match &*event.name {
            "leading" => {
                let leading: Leading = event.parse()?;
                promised_until = Some(requested + Duration::from_millis(leading.until_ms));
                let is_first = receipt.replace(leading.receipt.clone()).is_none();
                if context.json {
                    print_json(&leading)?;
                } else if is_first {
                    print(&leading.epoch.to_string())?;
                }
            }
            "fenced" => return Err(fenced()),
            _ => {}
        }
    }
}

fn path(name: &str) -> String {
    format!("/v1/leaders/{}", segment(name))
}
