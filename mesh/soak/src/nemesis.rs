//! Chooses faults by a seed, and causes them. It repairs hardware, but gives the mesh no order that helps it to recover.

use std::ops::Range;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use hedgerow_testkit::{Health, Lan, Rng, Unflushed, children, is_alive};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{BOARDS, Cluster, SERVICES};
use crate::record::{Restore, Round};

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Fault {
    PowerCut,
    /// A power cut of all boards
    Blackout,
    StalledCard,
    FailingCard,
    ReadOnlyCard,
    FullCard,
    PulledCable,
    /// Two boards do not reach each other, but both reach the third one
    BrokenLink,
    Reboot,
    ServiceUpdate,
    ProgramUpdate,
    Backup,
    /// A service goes back to a second of its history
    RestoreSecond,
    /// A service goes back to a new backup
    RestoreBackup,
}

/// How far a restore goes back.
const UNDONE_SECONDS: u64 = 10;
/// The services whose clients can tell exactly which writes a restore must keep. The last one has the large volume.
const RESTORED: [&str; 3] = ["postgres", "etcd", "photos"];

pub(crate) struct Nemesis {
    rng: Rng,
    /// The faults that come before any is repeated.
    pending: Vec<Fault>,
    repeated: Vec<Fault>,
    /// A boot would hide a leak, so only a blackout takes the power of this board.
    spared: usize,
}

impl Fault {
    pub(crate) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Reboot
                | Self::ServiceUpdate
                | Self::ProgramUpdate
                | Self::Backup
                | Self::RestoreSecond
                | Self::RestoreBackup
        )
    }

    /// The outage that this fault warrants: the time to notice it, and to start the applications from a card.
    pub(crate) fn warranted_seconds(self) -> f64 {
        match self {
            Self::Backup => 5.0,
            Self::StalledCard => 30.0,
            Self::Blackout => 60.0,
            _ => 20.0,
        }
    }

    fn services(self) -> &'static [&'static str] {
        match self {
            Self::RestoreSecond => &RESTORED,
            // The large volume would take a large part of the run.
            Self::RestoreBackup => &RESTORED[..2],
            _ => &SERVICES,
        }
    }

    fn needs_boot(self) -> bool {
        matches!(self, Self::PowerCut | Self::FailingCard | Self::ReadOnlyCard | Self::Reboot)
    }
}

impl Nemesis {
    pub(crate) fn new(seed: u64, only: &[Fault]) -> Self {
        let (mut pending, mut repeated) = (only.to_vec(), only.to_vec());
        if only.is_empty() {
            pending = [Fault::value_variants(), &[Fault::PowerCut; 2]].concat();
            repeated.extend(
                pending.iter().filter(|it| !matches!(it, Fault::Blackout | Fault::ProgramUpdate)),
            );
        }
        Self { rng: Rng::new(seed), pending, repeated, spared: seed as usize % BOARDS }
    }

    /// Causes the next fault, ends it, and waits until all services are protected again.
    pub(crate) fn run_round(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.wait(5 + self.rng.below(15));
        if self.pending.is_empty() {
            self.pending.clone_from(&self.repeated);
        }
        let fault = self.pending.swap_remove(self.rng.below(self.pending.len() as u64) as usize);
        // Services gather on few boards, so a random board would often be idle.
        let service = *self.rng.pick(fault.services());
        let mut boards = cluster.boards_of(service)?;
        if self.rng.below(3) == 0 {
            boards.reverse();
        }
        if fault.needs_boot() && boards[0] == self.spared {
            boards.reverse();
        }
        let board = boards[0];
        let target = match fault {
            Fault::Blackout | Fault::ProgramUpdate | Fault::Backup => "all".to_owned(),
            Fault::ServiceUpdate | Fault::RestoreSecond | Fault::RestoreBackup => {
                service.to_owned()
            }
            Fault::BrokenLink => format!("pi-{board}, pi-{}", (board + 1) % BOARDS),
            _ => format!("pi-{board}"),
        };
        cluster.observer = (board + 2) % BOARDS;
        cluster.record.note(format!("BEGIN {fault:?}: {target}"));
        let (index, start) = (cluster.record.rounds.len(), cluster.record.now());
        cluster.record.rounds.push(Round { fault, target, start, healed: None, protected: None });
        if let Err(error) = self.cause(fault, (board, service), cluster) {
            cluster.record.fail(format!("{error:#}"));
        }
        cluster.record.note(format!("END {fault:?}"));
        cluster.record.rounds[index].healed = Some(cluster.record.now());
        cluster.until_protected()?;
        cluster.record.rounds[index].protected = Some(cluster.record.now());
        cluster.until_followers_catch_up()
    }

    fn cause(
        &mut self,
        fault: Fault,
        (board, service): (usize, &'static str),
        cluster: &mut Cluster,
    ) -> Result<()> {
        let (seconds, torn) =
            (20 + self.rng.below(40), Unflushed::Torn { seed: self.rng.below(1 << 32) });
        match fault {
            Fault::ServiceUpdate => return cluster.run_service(service),
            Fault::ProgramUpdate => return update_program(cluster),
            Fault::Backup => return cluster.back_up(),
            Fault::RestoreSecond => return restore_second(cluster, service),
            Fault::RestoreBackup => return restore_backup(cluster, service),
            Fault::Blackout => {
                cluster.mesh.cut_power(&Vec::from_iter(0..BOARDS), torn);
                (0..BOARDS).for_each(|it| cluster.boot((board + it) % BOARDS));
                return Ok(());
            }
            Fault::PowerCut => cluster.mesh.cut_power(&[board], torn),
            Fault::Reboot => shut_down(cluster, board)?,
            Fault::StalledCard => cluster.mesh.card(board).set_health(Health::Stalled),
            Fault::FailingCard => cluster.mesh.card(board).set_health(Health::WritesFail),
            Fault::ReadOnlyCard => cluster.mesh.card(board).turn_read_only(),
            Fault::FullCard => cluster.mesh.card(board).fill(),
            Fault::PulledCable => assert!(cluster.mesh.lan.plug(board, false)),
            Fault::BrokenLink => break_link(&cluster.mesh.lan, board),
        }
        cluster.wait(seconds);
        match fault {
            Fault::StalledCard => cluster.mesh.card(board).set_health(Health::Good),
            Fault::FailingCard | Fault::ReadOnlyCard => cluster.mesh.cut_power(&[board], torn),
            Fault::FullCard => cluster.mesh.card(board).free(),
            Fault::PulledCable => assert!(cluster.mesh.lan.plug(board, true)),
            Fault::BrokenLink => drop(cluster.mesh.lan.shell(board, "nft delete table soak")),
            _ => {}
        }
        if fault.needs_boot() {
            cluster.boot(board);
        }
        Ok(())
    }
}

fn break_link(lan: &Lan, board: usize) {
    let other = Lan::address((board + 1) % BOARDS);
    let chain = |hook, side| {
        format!("chain {hook} {{ type filter hook {hook} priority 0; ip {side} {other} drop; }};")
    };
    let chains = chain("prerouting", "saddr") + &chain("postrouting", "daddr");
    lan.shell(board, &format!("nft 'table soak {{ {chains} }}'"));
}

/// A clean shutdown, as the manual describes it for a board without systemd.
fn shut_down(cluster: &mut Cluster, board: usize) -> Result<()> {
    let restarter = cluster.mesh.boards[board].daemon.as_ref().unwrap().id();
    let agent = children(restarter).pop().context("no agent runs")?;
    cluster.mesh.boards[board].kill();
    kill_process(Pid::from_raw(agent.cast_signed()).unwrap(), Signal::POWER)?;
    cluster.until("the agent ends", |_| !is_alive(agent))?;
    cluster.mesh.shell(board, "sync -f .");
    cluster.mesh.cut_power(&[board], Unflushed::Lost);
    Ok(())
}

fn update_program(cluster: &mut Cluster) -> Result<()> {
    let program = cluster.mesh.boards[0].program.display().to_string();
    cluster.hedgerow(&["update", "add", &program, "--program"])?;
    cluster.hedgerow(&["update", "push", "--wait"]).map(drop)
}

fn restore_second(cluster: &mut Cluster, service: &'static str) -> Result<()> {
    cluster.wait(UNDONE_SECONDS);
    let second = cluster.record.now() - UNDONE_SECONDS as f64;
    // The command rounds the time to a whole second.
    restore(cluster, service, second - 1.0..second + 1.0, &[&format!("--at={UNDONE_SECONDS}s ago")])
}

fn restore_backup(cluster: &mut Cluster, service: &'static str) -> Result<()> {
    let start = cluster.record.now();
    cluster.back_up()?;
    let during_backup = start..cluster.record.now();
    cluster.wait(UNDONE_SECONDS);
    restore(cluster, service, during_backup, &["--from=./backups", "--passphrase-file=passphrase"])
}

fn restore(
    cluster: &mut Cluster,
    service: &'static str,
    target: Range<f64>,
    options: &[&str],
) -> Result<()> {
    let start = cluster.record.now();
    let result = cluster.hedgerow(&[&["restore", service, "--yes"], options].concat());
    let command = start..cluster.record.now();
    // After a failure, the service may have gone back or not.
    let target = if result.is_ok() { target } else { target.start..start };
    cluster.record.restores.push(Restore::new(service, target, command));
    result.map(drop)
}
