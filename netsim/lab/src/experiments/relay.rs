//! The relay between an active and its standby loses power. The service must not notice.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{Setup, TIMEOUT, service};
use crate::{Nat, until};

pub(super) fn run(setup: &Setup) -> Result<bool> {
    let kept: Vec<bool> = (0..setup.tries).map(|_| once(setup)).collect::<Result<_>>()?;
    Ok(!kept.contains(&false))
}

/// Returns whether the service has kept its lease.
fn once(setup: &Setup) -> Result<bool> {
    let mut mesh = setup.mesh()?;
    let mut hubs = [mesh.add("hub-2", Nat::Public, &[])?, mesh.add("hub-3", Nat::Public, &[])?];
    let (active, standby) = service::run(&mesh, Nat::Symmetric, &["sleep", "100000"], "")?;
    // Spare connections from the start are closed by then.
    std::thread::sleep(SETTLED);
    let path = || {
        let status = active.json(&["status"]).ok()?;
        let row = status["paths"].as_object()?.values().find(|it| it["name"] == standby.name())?;
        Some(row["path"].as_str()?.strip_prefix("relay via ")?.to_owned())
    };
    let (first, before) = (path().context("the path is not relayed")?, service::row(&active));
    let is_master = active.json(&["status"])?["master"]["name"] == first;
    let role = if is_master { ", the master," } else { "" };
    let relay = hubs.iter_mut().chain([&mut mesh.hub]).find(|hub| hub.name() == first);
    let killed = Instant::now();
    relay.context("the relay is no hub")?.power_off()?;
    until("another relay", TIMEOUT, || path().is_some_and(|now| now != first))?;
    let time = killed.elapsed();
    std::thread::sleep(SETTLED);
    let after = service::row(&active);
    let is_kept = ["epoch", "starts", "state"].iter().all(|key| before[key] == after[key]);
    println!("{first}{role} died: another relay after {time:.1?}; lease kept: {is_kept}");
    Ok(is_kept)
}

const SETTLED: Duration = Duration::from_secs(10);
