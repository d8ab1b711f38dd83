//! The time from `ticket new` until the new board and the founder see each other up.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::{Setup, TIMEOUT, percentile, see_each_other};
use crate::{Board, Lab, Nat, Site, until};

#[derive(Args)]
pub(super) struct Join {
    /// Only these kinds.
    kinds: Vec<Nat>,
}

impl Join {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let kinds = if self.kinds.is_empty() { &Nat::value_variants()[1..] } else { &self.kinds };
        let mut all = Vec::new();
        for nat in kinds {
            let once = |_| {
                let mesh = setup.mesh()?;
                join(setup, &mesh.hub, &mesh.lab.site(*nat, setup.link())?)
            };
            let times = (0..setup.tries).map(once).collect::<Result<Vec<_>>>()?;
            println!("{nat:16} {times:.2?}");
            all.extend(times);
        }
        let on_lan = |_| {
            let site = Lab::new()?.site(Nat::PortRestricted, setup.link())?;
            join(
                setup,
                &Board::found(&setup.program, site.host("first")?, &setup.options())?,
                &site,
            )
        };
        let lan = (0..setup.tries).map(on_lan).collect::<Result<Vec<_>>>()?;
        let (nat, lan) = (percentile(&all, 95), percentile(&lan, 95));
        println!(
            "p95 behind a NAT {nat:.2?} (goal {NAT_GOAL:?}), on a LAN {lan:.2?} (goal {LAN_GOAL:?})"
        );
        Ok(nat <= NAT_GOAL && lan <= LAN_GOAL)
    }
}

fn join(setup: &Setup, founder: &Board, site: &Site) -> Result<Duration> {
    let host = site.host("new")?;
    let start = Instant::now();
    let board = founder.invite(host, &setup.options())?;
    until("the board joins", TIMEOUT, || see_each_other(&board, founder))?;
    Ok(start.elapsed())
}

const NAT_GOAL: Duration = Duration::from_secs(20);
const LAN_GOAL: Duration = Duration::from_secs(5);
