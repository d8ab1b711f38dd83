//! The cost of an idle mesh whose boards are behind NATs of all kinds, with one public board.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};

use super::{Setup, TIMEOUT, percentile};
use crate::{Board, Nat, until};

#[derive(Args)]
pub(super) struct Crowd {
    /// The number of boards behind NATs.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u8).range(1..))]
    boards: u8,
    /// The number of NATs.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u8).range(1..))]
    nats: u8,
    /// The seconds to settle, and then the seconds to measure.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    idle: u16,
}

impl Crowd {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let mesh = setup.mesh()?;
        let kinds = Nat::value_variants()[1..].iter().cycle().take(self.nats.into());
        let sites =
            kinds.map(|nat| mesh.lab.site(*nat, setup.link())).collect::<Result<Vec<_>>>()?;
        let start = Instant::now();
        let mut boards = Vec::new();
        for (number, site) in (1..=self.boards).zip(sites.iter().cycle()) {
            boards.push(mesh.hub.invite(site.host(&format!("pi-{number}"))?, &setup.options())?);
        }
        let all: Vec<&Board> = [&mesh.hub].into_iter().chain(&boards).collect();
        let all_are_up = || all.iter().all(|board| board.sees_up(all.len()));
        until("all boards see all boards up", TIMEOUT, all_are_up)?;
        println!(
            "one mesh of {} boards, {:.1?} after the first ticket",
            all.len(),
            start.elapsed()
        );

        let sent_after_a_while = || {
            std::thread::sleep(Duration::from_secs(self.idle.into()));
            all.iter().map(|board| board.host.sent_bytes()).collect::<Result<Vec<_>>>()
        };
        let (before, after) = (sent_after_a_while()?, sent_after_a_while()?);
        println!(
            "{:24}{:>10}{:>10}{:>10}{:>10}",
            "board", "direct", "relayed", "sent B/s", "RSS KiB"
        );
        let print = |name: &str, row: [u64; 4]| {
            println!("{name:24}{}", row.map(|it| format!("{it:10}")).concat())
        };
        let mut rows = Vec::new();
        for (at, board) in all.iter().enumerate() {
            let (direct, relayed) = peers(board)?;
            let rate = (after[at] - before[at]) / u64::from(self.idle);
            rows.push([direct, relayed, rate, board.memory_kib("VmRSS")?]);
            print(&format!("{:7}{}", board.name(), board.host.site().nat()), rows[at]);
        }
        let median =
            |column| percentile(&rows[1..].iter().map(|row| row[column]).collect::<Vec<u64>>(), 50);
        print("median behind NATs", std::array::from_fn(median));
        let downs: usize = all.iter().map(|it| it.log().matches("declared down").count()).sum();
        println!("a living board was declared down {downs} times, in all logs together");
        Ok(all_are_up())
    }
}

/// The numbers of connected peers, without and with a relay.
fn peers(board: &Board) -> Result<(u64, u64)> {
    let status = board.json(&["status"])?;
    let paths = status["paths"]
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(_, row)| row["path"].as_str());
    Ok(paths.fold((0, 0), |(direct, relayed), path| match path.starts_with("relay") {
        true => (direct, relayed + 1),
        false => (direct + 1, relayed),
    }))
}
