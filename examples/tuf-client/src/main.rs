//! ```text
//! cargo build -p tuf-client --features p256
//! tuf-client --metadata-dir D init ROOT
//! tuf-client --metadata-dir D --metadata-url U refresh
//! tuf-client --metadata-dir D --metadata-url U --target-name T --target-base-url B --target-dir DIR download
//! ```
//!
//! The exit code is 0, or 1 with a reason on standard error. The suite tuf-conformance expects this command line.

mod client;
mod io;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;

use client::Client;

/// A client of The Update Framework over HTTP.
#[derive(Parser)]
struct Args {
    /// The folder for the trusted metadata.
    #[arg(long)]
    metadata_dir: PathBuf,
    /// The URL of the repository's metadata.
    #[arg(long)]
    metadata_url: Option<String>,
    /// The path of a target; repeat it for each target.
    #[arg(long)]
    target_name: Vec<String>,
    /// The URL of the repository's targets.
    #[arg(long)]
    target_base_url: Option<String>,
    /// The folder for verified targets.
    #[arg(long)]
    target_dir: Option<PathBuf>,
    /// The seconds that a request may take, plus one second for each 16 KiB that it may return.
    #[arg(long, default_value_t = 30)]
    timeout: u32,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Trust this root.
    Init { root: PathBuf },
    /// Update the top-level metadata.
    Refresh,
    /// Refresh, then download and verify the targets.
    Download,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Command::Init { root } = &args.command {
        return io::store(&args.metadata_dir.join("root.json"), &io::read(root)?);
    }
    let server = |url| io::Server { url, timeout: Duration::from_secs(args.timeout.into()) };
    let metadata = server(args.metadata_url.context("--metadata-url is missing")?);
    let mut client = Client::refresh(args.metadata_dir, metadata)?;
    if let Command::Download = args.command {
        let targets = server(args.target_base_url.context("--target-base-url is missing")?);
        let folder = args.target_dir.context("--target-dir is missing")?;
        anyhow::ensure!(!args.target_name.is_empty(), "--target-name is missing");
        args.target_name.iter().try_for_each(|path| client.download(path, &targets, &folder))?;
    }
    Ok(())
}
