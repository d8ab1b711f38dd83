//! A board loses its paths. It is back when a board behind another NAT sees it up and gets an answer to a ping.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::{Setup, TIMEOUT, see_each_other};
use crate::{Board, Nat, until};

#[derive(Args)]
pub(super) struct Roam {
    /// The kind of all NATs.
    #[arg(default_value = "port-changing")]
    nat: Nat,
    /// The seconds that sleep and partition last.
    #[arg(long, default_value_t = 40)]
    away: u16,
}

impl Roam {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let mesh = setup.mesh()?;
        let (barn, mut car) = (mesh.add("barn", self.nat, &[])?, mesh.add("car", self.nat, &[])?);
        let away = Duration::from_secs(self.away.into());
        let mut is_met = true;
        let mut comes_back = |car: &Board, after: &str| {
            let is_back = || barn.ping("car", 1).is_ok() && see_each_other(&barn, car);
            let time = until(&format!("the board is back after {after}"), TIMEOUT, is_back)?;
            println!("after {after:16} {time:.1?} (goal {GOAL:?})");
            is_met &= time <= GOAL;
            // Waits until the path is stable, so that the next fault hits the final path.
            std::thread::sleep(Duration::from_secs(5));
            anyhow::Ok(())
        };
        comes_back(&car, "the start")?;
        for _ in 0..setup.tries {
            car.host.move_to(&mesh.lab.site(self.nat, setup.link())?)?;
            comes_back(&car, "a move")?;
            car.host.site().forget_mappings()?;
            comes_back(&car, "lost mappings")?;
            car.sleep(away)?;
            comes_back(&car, "sleep")?;
            mesh.lab.partition(&[car.host.site()]);
            std::thread::sleep(away);
            mesh.lab.heal();
            comes_back(&car, "a partition")?;
        }
        Ok(is_met)
    }
}

const GOAL: Duration = Duration::from_secs(20);
