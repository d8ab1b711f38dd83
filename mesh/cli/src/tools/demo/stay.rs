//! `hedgerow demo --stay`: a mesh that runs until Ctrl-C, for a person to try.
//!
//! The person and the dashboard use a client of the mesh, so both work whichever board is unplugged.
//!
//! ```text
//! `demo unplug`, `demo plug` ─▶ control ─▶ testbed ◀─ narrator (prints what the boards report)
//! curl, a browser ─▶ proxy (127.0.0.1) ─▶ the published port of any board ─▶ services
//! ```

mod control;
mod folder;
mod narrator;
mod proxy;
mod services;
mod welcome;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tokio::net::UnixListener;
use tokio::time::{MissedTickBehavior, interval};

use self::control::Request;
use self::folder::Claim;
use self::narrator::Narrator;
use self::proxy::Proxy;
use self::welcome::Welcome;
pub(super) use self::welcome::program_to_type;
use super::args::{DemoCommand, MeshArgs};
use super::board::Board;
use super::events::EventLog;
use super::session::{Load, Session};
use super::testbed::{Testbed, free_port};
use super::{interrupted, script, service, steps};
use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::NewTicket;
use crate::commands::dashboard;
use crate::web::dashboard::Dashboard;

/// As many names as `--nodes` allows boards.
const NAMES: [&str; 20] = [
    "barn", "shed", "attic", "cellar", "garage", "porch", "kitchen", "pantry", "office", "hall",
    "garden", "orchard", "mill", "dairy", "tower", "gate", "pond", "meadow", "cabin", "workshop",
];
/// Few writes, because the demo may run for days.
const LOAD: Load = Load { connections: 1, every: Duration::from_millis(500) };
/// The time between two requests to a board.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a mesh until a signal ends it.
///
/// # Errors
/// Such a demo runs already, a port is in use, or the mesh does not start.
pub(super) async fn stay(
    context: &Context,
    args: &MeshArgs,
    seed: u64,
    port: Option<u16>,
) -> Outcome {
    let Claim { folder, control, guard } = folder::claim().await?;
    let proxy = Proxy::bind(context, port)?;
    let names = NAMES.map(str::to_owned).into_iter();
    let mut testbed = Testbed::in_folder(folder, args, names, true);
    testbed.published = Some(proxy.kv.number);
    let board_port = free_port(Ipv4Addr::LOCALHOST);
    testbed.boards.iter_mut().for_each(|board| board.fixed_port = board_port);
    let mut session = Session::on(testbed, args, seed, LOAD, !context.json)?;
    // The record of events would grow forever.
    session.events = EventLog::new(&[], service::NAME);
    let ran = tokio::select! {
        // Ctrl-C also ends the commands that set the mesh up. Their failure is not reported.
        biased;
        _ = interrupted() => Ok(()),
        ran = run(context, &mut session, proxy, &control) => ran,
    };
    session.end(false);
    drop(guard);
    if ran.is_ok() && !context.json {
        // The terminal may be closed.
        let _ = print("\nThe demo has ended. Its processes and files are removed.");
    }
    ran
}

/// Runs a command for the demo that runs.
///
/// # Errors
/// No demo runs, or it has no such board.
pub(super) async fn command(context: &Context, command: DemoCommand) -> Outcome {
    match command {
        DemoCommand::Unplug { board } => control::send(context, &Request::Unplug(board)).await,
        DemoCommand::Plug { board } => control::send(context, &Request::Plug(board)).await,
        DemoCommand::CleanUp => folder::clean_up().await,
    }
}

async fn run(
    context: &Context,
    session: &mut Session,
    proxy: Proxy,
    control: &UnixListener,
) -> Outcome {
    session
        .timeline
        .announce(&format!("Starting {} boards on this computer.", session.testbed.boards.len()))?;
    let (kv, web) = (proxy.kv.number, proxy.web.number);
    let has_started = script::form_mesh(session).await?
        && steps::voters_again(session).await?
        && services::run(session, web).await?;
    if !has_started {
        return Err(Failure::failed(format!(
            "the mesh did not start ({}); on a slow or busy computer, add `--preset wan --nodes 3`",
            session.timeline.failures().join("; ")
        )));
    }
    let home = join_client(&session.testbed).await?;
    let client = context.in_folder(home.clone());
    let dashboard = Dashboard::open(&client, (Ipv4Addr::LOCALHOST, 0).into(), false).await?;
    let link = dashboard.links();
    let _forwarding =
        proxy.forward(session.testbed.boards.iter().map(|board| board.host).collect())?;
    session.caller.start_writers();
    let mut narrator = Narrator::new(session, context.json).await;
    Welcome::new(session, link(), home, (kv, web)).await.print(context.json)?;
    let is_json = context.json;
    dashboard::on_enter(move || welcome::print_link(&link(), is_json))?;
    tokio::select! {
        served = dashboard.serve(client) => served,
        never = services::visit(web) => match never {},
        ended = serve_requests(session, &mut narrator, control) => ended,
    }
}

/// Unplugs and plugs boards on request, and prints what happens.
async fn serve_requests(
    session: &mut Session,
    narrator: &mut Narrator,
    control: &UnixListener,
) -> Outcome {
    let mut tick = interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => narrator.poll(session).await?,
            Ok((stream, _)) = control.accept() => control::answer(stream, session, narrator).await?,
        }
    }
}

/// Makes the data folder of a client that may give orders.
async fn join_client(testbed: &Testbed) -> Outcome<PathBuf> {
    let words = ["ticket", "new", "--role", "operator", "--expires", "never"];
    let new: NewTicket = testbed.boards[0].command(&words, "").await?;
    // Only its folder and its commands are used: it is never started.
    let client = Board::new(testbed.folder(), "client".to_owned(), Ipv4Addr::LOCALHOST, "");
    client.command::<Value>(&["join", "--client", "-"], &new.ticket).await?;
    Ok(client.home.clone())
}

fn folder_error(what: &str, path: &Path, error: impl std::fmt::Display) -> Failure {
    let message =
        format!("cannot {what} {}: {error}; set TMPDIR to another folder", path.display());
    Failure::new(Exit::Folder, "data-folder", message)
}
