//! `hedgerow demo`: a whole mesh on one computer, with real processes and real sockets.
//!
//! The demo starts daemons of this program, each with its own data folder and a real ticket. It may kill
//! processes, cut connections and count. It never tells a node anything that the node must find out by
//! itself. It reads the knowledge of a board only from the API of that board.
//!
//! ```text
//! script, steps, trial ─▶ session ─┬▶ testbed ─▶ board ─▶ `hedgerow up`
//!                                  ├▶ caller (writes to the service by its name)
//!                                  ├▶ events (of all boards)
//!                                  └▶ report (what was measured)
//! ```
//!
//! `stay` keeps the same boards running for a person.
//!
//! Nothing is left behind. When [`testbed::Testbed`] is dropped, also after an error, a panic or Ctrl-C, it kills
//! its processes by their id and removes their folders. If the demo itself is killed, the kernel kills the
//! boards, and their services end with their leases. Only in this case the folders stay, except with `--stay`.

pub(crate) mod args;
mod board;
mod caller;
mod deaths;
mod events;
mod oci;
mod processes;
mod report;
mod rng;
mod script;
mod service;
mod session;
mod stay;
mod steps;
mod testbed;
mod timeouts;
mod trial;
mod update;

use std::time::Duration;

use hedgerow::net::random_seed;
use tokio::signal::unix::{SignalKind, signal};

use self::args::{DemoArgs, TrialArgs};
use self::session::{Load, Session};
pub(crate) use self::update::serve_page;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::tools::kv::CommitArg;

/// The writes of the demo's clients.
const LOAD: Load = Load { connections: 8, every: Duration::from_millis(20) };

/// Runs the demo.
///
/// # Errors
/// A check has failed, or a step could not be run.
pub(crate) async fn demo(context: &Context, args: DemoArgs) -> Outcome {
    let DemoArgs { command, stay, port, oci, update, size, mesh: mut args } = args;
    if let Some(command) = command {
        // Checked here, because a conflict rule in clap would also reject the global options.
        if stay || oci || update {
            let message = "`unplug` and `plug` act on a demo that runs already; leave out --stay, --oci and --update";
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        return stay::command(context, command).await;
    }
    if oci {
        oci::enter_own_network()?;
        args.commit = CommitArg::Async;
    }
    let seed = args.seed.unwrap_or_else(random);
    if stay {
        return stay::stay(context, &args, seed, port).await;
    }
    let mut session = Session::new(&args, seed, LOAD, !context.json)?;
    session.timeline.announce(&format!(
        "This demo starts {} boards as processes on this computer (seed {seed}), causes faults, and checks \
         the result. A summary follows at the end.",
        args.nodes
    ))?;
    let recordings = session.testbed.record()?.display().to_string();
    if args.keep {
        let folder = session.testbed.folder().display().to_string();
        session.timeline.announce(&format!("The folders of the boards are kept in {folder}."))?;
    }
    let script = async {
        if oci {
            oci::run_steps(&mut session).await
        } else if update {
            update::run_steps(&mut session, size).await
        } else {
            script::run_steps(&mut session).await
        }
    };
    let result = tokio::select! {
        played = script => played,
        interrupted = interrupted() => interrupted,
    };
    // Before the report, because the report says that nothing is left behind.
    let keep = args.keep || !session.timeline.failures().is_empty();
    let (timeline, kept) = session.end(keep);
    let report = timeline.finish(kept);
    if result.is_ok() || !report.steps.is_empty() {
        context.show(&report, report::verdict)?;
    }
    result?;
    match report.held {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Failed,
            "not-held",
            format!(
                "a check has failed; on a slow or busy computer, try `--preset wan`. The recordings of the \
                 boards are in {recordings}: `netsim replay FILE --timeline` shows one"
            ),
        )),
    }
}

/// Repeats one step of the demo, and measures it.
///
/// # Errors
/// A check has failed, or a run could not be started.
pub(crate) async fn trial(context: &Context, args: TrialArgs) -> Outcome {
    let seed = args.mesh.seed.unwrap_or_else(random);
    let mut session = Session::new(&args.mesh, seed, trial::load(args.kind), false)?;
    session.size = args.size;
    eprintln!("trial {:?}, {} runs, seed {seed}", args.kind, args.runs);
    let result = tokio::select! {
        played = trial::run_steps(&mut session, args.kind, args.runs) => played,
        interrupted = interrupted() => interrupted.map(|()| trial::Summary::default()),
    };
    let (timeline, kept) = session.end(args.mesh.keep);
    if let Some(folder) = kept {
        eprintln!("the boards' folders are in {folder}");
    }
    let failed = timeline.failures();
    let summary = result?.seal(seed, args.kind, &args.mesh, failed);
    context.show(&summary, trial::to_text)?;
    match summary.held {
        true => Ok(()),
        false => Err(check_failed()),
    }
}

fn check_failed() -> Failure {
    Failure::new(
        Exit::Failed,
        "not-held",
        "a check has failed; run the trial again with --keep and the same --seed, and look at the \
         boards' logs",
    )
}

async fn interrupted() -> Outcome {
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Err(Failure::new(Exit::Failed, "interrupted", "interrupted; all boards are stopped"))
}

fn random() -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&random_seed()[..8]);
    // Short enough to type it again.
    u64::from_le_bytes(bytes) % 1_000_000
}
