//! ```text
//! cargo run -p hedgerow-examples --bin embed -- /tmp/first
//!
//! first is up, id tmzvc3tjka
//! let another board in with:
//!   cargo run -p hedgerow-examples --bin embed -- /tmp/second hedge1…
//! second is up                        (once that was done)
//! second is down                      (some seconds after it was killed)
//! ```
//!
//! One board in an application. The first argument is its data folder, and the last part of the folder is the
//! name of the board. Without a ticket it founds a mesh, with a ticket it joins one. Later starts
//! need only the folder. Ctrl-C moves its services to their standbys and ends the program.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{Event, LeasePreset, MeshError, Observed, Ticket};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let folder = PathBuf::from(arguments.next().context("which data folder?")?);
    let name = folder.file_name().context("which name?")?.to_string_lossy().into_owned();
    let ticket = arguments.next();

    let board = || Mesh::builder().name(&name).data_dir(&folder).leases(LeasePreset::Lan);
    let (mesh, is_founder) = match &ticket {
        Some(ticket) => (board().ticket(Ticket::parse(ticket)?).start().await?, false),
        None => match board().found("home").start().await {
            // This board has joined at an earlier start, and needs no ticket any more.
            Err(MeshError::BelongsAlready(_)) => (board().start().await?, false),
            founded => (founded?, true),
        },
    };
    let mut events = mesh.events();
    println!("{} is up, id {}", mesh.name(), mesh.id().short());
    if is_founder {
        let ticket = mesh.invite(Some(Duration::from_secs(3600)))?;
        println!("let another board in with:");
        println!("  cargo run -p hedgerow-examples --bin embed -- /tmp/second {ticket}");
    }

    loop {
        tokio::select! {
            observed = events.next() => match observed {
                Some(observed) => print_event(observed),
                // The node stopped by itself, because its disk failed or it was revoked.
                None => return Ok(()),
            },
            _ = tokio::signal::ctrl_c() => {
                mesh.shutdown().await;
                return Ok(());
            }
        }
    }
}

fn print_event(observed: Observed) {
    match observed {
        Observed::Event(stamped) => match stamped.event {
            Event::MemberUp { name, .. } => println!("{name} is up"),
            Event::MemberDown { name, .. } => println!("{name} is down"),
            Event::MemberLeft { name, .. } => println!("{name} has left"),
            _ => {}
        },
        Observed::Lagged(missed) => println!("too slow: {missed} events missed"),
    }
}
