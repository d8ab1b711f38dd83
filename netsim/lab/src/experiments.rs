//! The subcommands of `netsim lab`. Each one builds its own lab, prints measurements, and says whether its goal is met.

mod crowd;
mod heartbeats;
mod join;
mod pairs;
mod plain;
mod relay;
mod roam;
mod service;
mod takeover;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand, value_parser};

use crate::{Board, Lab, Link, Nat, until};

/// Runs the real program behind real NATs, in network namespaces. Needs root.
#[derive(Parser)]
pub struct Arguments {
    #[command(flatten)]
    setup: Setup,
    #[command(subcommand)]
    experiment: Experiment,
}

#[derive(Args)]
struct Setup {
    /// The `hedgerow` program.
    #[arg(long, global = true, default_value = "target/release/hedgerow")]
    program: PathBuf,
    /// The delay from one site to another, in milliseconds.
    #[arg(long, global = true, default_value_t = 25)]
    delay: u16,
    /// The packets that are lost from one site to another, in percent.
    #[arg(long, global = true, default_value_t = 0, value_parser = value_parser!(u8).range(..100))]
    loss: u8,
    /// How often each case is tried.
    #[arg(long, global = true, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    tries: u16,
    /// One more word for each `hedgerow up`, such as --up=--preset=lan.
    #[arg(long, global = true, value_name = "WORD", allow_hyphen_values = true)]
    up: Vec<String>,
}

#[derive(Subcommand)]
enum Experiment {
    /// For each pair of NAT kinds: do two boards reach each other, and is the path direct?
    Pairs(pairs::Pairs),
    /// The time from the ticket to the membership, behind each NAT kind and on a LAN.
    Join(join::Join),
    /// The time until a board is back after a move, lost NAT mappings, sleep and a partition.
    Roam(roam::Roam),
    /// Cuts the power of the active board behind one NAT. The standby is behind another NAT.
    Takeover(takeover::Takeover),
    /// Cuts the power of the relay between an active and its standby.
    Relay,
    /// Round trips while a large state travels over the same slow link.
    Heartbeats(heartbeats::Heartbeats),
    /// Many boards behind many NATs: connections, idle traffic and memory.
    Crowd(crowd::Crowd),
}

/// A lab with a mesh whose founder is the public board `hub`.
struct Mesh<'a> {
    hub: Board,
    lab: Lab,
    setup: &'a Setup,
}

impl Arguments {
    /// Runs the experiment. Returns whether its goal is met.
    pub fn run(self) -> Result<bool> {
        let Self { mut setup, experiment } = self;
        drop(Lab::new()?);
        setup.program = setup.program.canonicalize().with_context(|| {
            format!(
                "no program at {}: run `cargo build --release -p hedgerow-cli`, or give --program",
                setup.program.display()
            )
        })?;
        let is_met = match experiment {
            Experiment::Pairs(it) => it.run(&setup),
            Experiment::Join(it) => it.run(&setup),
            Experiment::Relay => relay::run(&setup),
            Experiment::Roam(it) => it.run(&setup),
            Experiment::Takeover(it) => it.run(&setup),
            Experiment::Heartbeats(it) => it.run(&setup),
            Experiment::Crowd(it) => it.run(&setup),
        }?;
        println!("{}", if is_met { "the goal is met" } else { "FAILED the goal is missed" });
        Ok(is_met)
    }
}

impl Setup {
    fn link(&self) -> Link {
        Link {
            delay: Duration::from_millis(self.delay.into()),
            loss: f64::from(self.loss) / 100.0,
            rate: None,
        }
    }

    fn options(&self) -> Vec<&str> {
        self.up.iter().map(String::as_str).collect()
    }

    fn mesh(&self) -> Result<Mesh<'_>> {
        let lab = Lab::new()?;
        let host = lab.site(Nat::Public, self.link())?.host("hub")?;
        Ok(Mesh { hub: Board::found(&self.program, host, &self.options())?, lab, setup: self })
    }
}

impl Mesh<'_> {
    /// Adds a board at a new site, and waits for its admission.
    fn add(&self, name: &str, nat: Nat, options: &[&str]) -> Result<Board> {
        let host = self.lab.site(nat, self.setup.link())?.host(name)?;
        let board = self.hub.invite(host, &[options, &self.setup.options()].concat())?;
        until(&format!("{name} joins"), TIMEOUT, || see_each_other(&board, &self.hub))?;
        Ok(board)
    }
}

fn see_each_other(a: &Board, b: &Board) -> bool {
    let sees = |a: &Board, b: &Board| a.peer(b.name()).is_some_and(|row| row["state"] == "up");
    sees(a, b) && sees(b, a)
}

/// The percentile by nearest rank.
fn percentile<T: Ord + Copy + Default>(values: &[T], percent: usize) -> T {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted
        .get((sorted.len() * percent).div_ceil(100).saturating_sub(1))
        .copied()
        .unwrap_or_default()
}

const TIMEOUT: Duration = Duration::from_secs(120);
