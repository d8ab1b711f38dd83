//! Compares the mesh with the model. It sees only what a client or an operator can see.

use hedgerow_testkit::{until_some_within, until_within};
use serde_json::Value;

use super::expected::{Expected, Markers, Phase, SERVICES, markers};
use super::site::{Site, TIMEOUT};
use super::writers::{ENTRANCES, Writers};

/// Waits until each service that should run acknowledges a write by each entrance.
pub(super) fn until_serving(site: &Site, writers: &Writers, phases: &[Phase]) {
    for service in (0..SERVICES.len()).filter(|it| phases[*it] == Phase::Running) {
        for entrance in ENTRANCES {
            let what = format!("{} acknowledges a write by its {entrance:?}", SERVICES[service]);
            until_within(&what, TIMEOUT, || writers.write(site.here().unwrap(), service, entrance));
        }
    }
}

/// Waits until all boards see each other and a master, and show these phases.
pub(super) fn until_agreed(site: &Site, phases: &[Phase]) {
    let agrees = |status: &Value| {
        status["up"] == site.boards()
            && SERVICES.iter().zip(phases).all(|(name, it)| phase(status, name) == Some(*it))
    };
    until_within(&format!("all boards are up, and show {phases:?}"), TIMEOUT, || {
        let all = Vec::from_iter((0..site.boards()).map(|board| site.status(board)));
        all.iter().all(agrees) && all.iter().any(|it| it["master"]["reigns"] == true)
    });
}

/// Checks that all acknowledged data is where it must be. While a board is off, only running services are checked.
pub(super) fn check(site: &Site, writers: &Writers, model: &mut [Expected]) {
    for (service, expected) in model.iter_mut().enumerate() {
        let name = SERVICES[service];
        let found = match expected.phase {
            Phase::Running => read_live(site, writers, service),
            _ if !site.off.is_empty() => continue,
            Phase::Stopped => site.shell(&format!("stopped_data {name}")),
            Phase::Removed => String::new(),
        };
        expected.check_live(name, &found);
        if site.off.is_empty() {
            check_kept(site, name, expected);
        }
    }
}

/// Commands and power cuts damage nothing. So until a sequence has damaged a card, no board may report damage.
pub(super) fn check_no_damage(site: &Site) {
    for board in (0..site.boards()).filter(|it| !site.off.contains(it)) {
        let problems = site.status(board)["problems"].to_string();
        assert!(!problems.contains("data-damaged"), "pi-{board} reports damage: {problems}");

        let log = site.log(board);
        let loss = log.lines().find(|line| line.contains("snapshots here cannot be read"));
        assert!(loss.is_none(), "pi-{board} has lost states: {loss:?}");
    }
}

/// The first complete answer counts: a service may never show older data.
fn read_live(site: &Site, writers: &Writers, service: usize) -> String {
    until_some_within(&format!("{} answers", SERVICES[service]), TIMEOUT, || {
        writers.read(site.here().unwrap(), service)
    })
}

fn check_kept(site: &Site, name: &str, expected: &mut Expected) {
    if expected.dropped.is_empty() && expected.set_aside.is_empty() {
        return;
    }
    let mut reported = Markers::new();
    // A board may learn of a removal a moment after the command has ended.
    until_within(&format!("the dropped markers of {name} are kept"), TIMEOUT / 4, || {
        let found = markers(&site.shell(&format!("set_aside_data {name}")));
        expected.set_aside.extend(&expected.dropped & &found);
        expected.dropped = &expected.dropped - &found;
        if !expected.dropped.is_empty() {
            // Retention may remove states and backups, so the model does not follow these markers further.
            let stored = markers(&site.shell(&format!("stored_data {name}")));
            expected.dropped = &expected.dropped - &stored;
        }
        let missing = &(&expected.set_aside - &found) | &expected.dropped;
        if missing != reported {
            println!("      not found so far: {missing:?}");
            reported = missing;
        }
        reported.is_empty()
    });
}

/// None while the service is between two phases.
fn phase(status: &Value, name: &str) -> Option<Phase> {
    match status["workloads"].as_array()?.iter().find(|it| it["instance"] == name) {
        None => Some(Phase::Removed),
        Some(it) if it["state"] == "running" => Some(Phase::Running),
        Some(it) => (it["state"] == "stopped").then_some(Phase::Stopped),
    }
}
