//! An application on edge boards. Each board measures its temperature. One board runs the rule engine, which answers
//! over HTTP and raises alarms. If that board dies, another one continues.
//!
//! ```text
//! cargo run -p edge-app -- /tmp/barn --found farm   # the first board; it prints a ticket for the others
//! cargo run -p edge-app -- /tmp/shed hedge1…        # one more board, with that ticket
//! ```
//!
//! Later starts need only the folder.

mod rules;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use hedgerow::Mesh;
use hedgerow::mesh::{LeasePreset, Ticket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::interval;

/// Measures temperatures, and raises alarms by rules that one board keeps for all.
#[derive(Parser)]
struct Options {
    /// The data folder of this board. Its last part is the name of the board.
    folder: PathBuf,
    /// The ticket to join with, for the first start of a board.
    ticket: Option<String>,
    /// Founds a mesh with this name, for the first start of the first board.
    #[arg(long, value_name = "NAME", conflicts_with = "ticket")]
    found: Option<String>,
    /// The port of the rule engine. To change it, start a board that has an operator's key with the new port.
    #[arg(long, default_value_t = 8080)]
    port: u16,
    /// Where this board listens, as a multiaddr [default: a free port on every interface].
    #[arg(long)]
    listen: Vec<String>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let options = Options::parse();
    let name = options.folder.file_name().context("give a folder with a name")?;
    let name = name.to_string_lossy();
    let mut board = Mesh::builder().name(&name).data_dir(&options.folder).leases(LeasePreset::Lan);
    board = options.listen.iter().fold(board, |board, address| board.listen(address));
    if let Some(ticket) = &options.ticket {
        board = board.ticket(Ticket::parse(ticket)?);
    }
    if let Some(farm) = &options.found {
        board = board.found(farm);
    }
    let mut mesh = board.start().await?;
    if options.found.is_some() {
        println!("{}", mesh.invite(Some(Duration::from_secs(3600)))?);
    }
    rules::host(&mesh, options.port).await?;
    tokio::spawn(measure(mesh.share()));

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        // An operator has made this board leave, its disk has failed, or its ticket is refused.
        why = mesh.stopped() => return Err(why.into()),
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // The rule engine moves to another board first, so nobody waits for it.
    mesh.shutdown().await;
    Ok(())
}

/// Publishes the temperature of this board, each second.
async fn measure(mesh: Mesh) -> anyhow::Result<()> {
    let topic = mesh.topic::<f64>(&format!("telemetry:{}:temp", mesh.name()))?;
    let mut seconds = interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        let sensor = fs::read_to_string("/sys/class/thermal/thermal_zone0/temp");
        // Some boards have no sensor.
        let celsius = sensor.ok().and_then(|text| text.trim().parse::<f64>().ok());
        if let Some(celsius) = celsius {
            topic.publish(&(celsius / 1000.0)).await?;
        }
    }
}
