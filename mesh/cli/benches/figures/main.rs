//! The measurements that need real boards. Most of them need root, and say which programs they lack.
//!
//! `cargo bench -p hedgerow-cli --bench figures -- NAME…` runs the measurements whose names begin with a `NAME`, one after
//! the other. Without a name it runs all of them, for over an hour.

#![allow(clippy::unwrap_used, reason = "a panic fails the measurement")]

#[path = "../../tests/harness/mod.rs"]
mod harness;

mod applications;
mod backup;
mod balancer;
mod client;
mod crowd;
mod deploys;
mod floating;
mod followers;
mod forwarding;
mod gateway;
mod growth;
mod large;
mod memory;
mod peers;
mod power_cuts;
mod rolling;
mod sick_cards;
mod takeover;

use std::process::ExitCode;

use harness::kills::{Package, kill_at_each_step};

const MEASUREMENTS: [(&str, fn()); 30] = [
    ("applications-three", applications::three_boards),
    ("applications-witness", applications::two_boards_and_a_witness),
    ("backup", backup::versus_restic),
    ("offsite", backup::offsite),
    ("balancer", balancer::versus_haproxy),
    ("crowd", crowd::flash),
    ("deploys", deploys::versus_docker),
    ("floating", floating::versus_keepalived),
    ("follower-large", followers::large),
    ("follower-slow", followers::slow),
    ("forwarding", forwarding::versus_docker),
    ("growth", growth::agents),
    ("rolling", rolling::agents),
    ("sick-cards", sick_cards::faults),
    ("busy-cards", sick_cards::soak),
    ("power-cuts", power_cuts::databases),
    ("client", gateway::commands),
    ("stacks-blog", large::blog),
    ("stacks-sensors", large::sensors),
    ("image-once", large::the_registry_sends_an_image_once_for_three_boards),
    ("memory-takeover", memory::takeover),
    ("memory-move", memory::planned_move),
    ("memory-copies", memory::copies),
    ("container-peers", peers::power_cut_versus_podman_and_pacemaker),
    ("takeover-one", takeover::one_service),
    ("takeover-master", takeover::with_master),
    ("takeover-eight", takeover::eight_services),
    ("takeover-peers", takeover::peers),
    ("kills-folder", || kill_at_each_step(Package::Folder, KILLS)),
    ("kills-program", || kill_at_each_step(Package::Program, KILLS)),
];
/// The number of kills at each step of an installation.
const KILLS: u32 = 20;

fn main() -> ExitCode {
    let (flags, wanted): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|word| word.starts_with('-'));
    // `cargo test --all-targets` starts this program, too, but without this flag.
    if !flags.iter().any(|flag| flag == "--bench") {
        return ExitCode::SUCCESS;
    }
    let names = MEASUREMENTS.map(|(name, _)| name);
    if let Some(word) = wanted.iter().find(|word| !names.iter().any(|it| it.starts_with(*word))) {
        eprintln!("no measurement begins with `{word}`; choose from: {}", names.join(", "));
        return ExitCode::from(2);
    }
    for (name, measure) in MEASUREMENTS {
        if wanted.is_empty() || wanted.iter().any(|word| name.starts_with(word)) {
            eprintln!("measuring {name}");
            measure();
        }
    }
    ExitCode::SUCCESS
}
