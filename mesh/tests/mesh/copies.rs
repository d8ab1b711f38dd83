//! The transfer of a service's state from its board to the disk of the standby.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use hedgerow::proto::io::{Event, InstanceView};
use hedgerow::proto::order::Action;
use hedgerow::proto::record::Name;
use hedgerow::proto::spec::Commit;

use crate::host::{Host, Mesh, until};
use crate::services::{execute, instances, spec, starts};

/// A script that increments a counter in its state, and records the counter's value at each start.
const COUNTS: &str = "n=$(cat state/n 2>/dev/null || echo 0); echo $n >> state/starts; \
     while :; do n=$((n+1)); echo $n > state/tmp; mv state/tmp state/n; sleep 0.05; done";

/// What this board knows of the only service.
async fn view(host: &Host) -> Option<InstanceView> {
    instances(host).await.into_iter().find(|view| view.instance == "counts")
}

fn counter_value(host: &Host) -> u64 {
    let path: PathBuf = host.home.join("services/counts/state/n");
    std::fs::read_to_string(path).ok().and_then(|n| n.trim().parse().ok()).unwrap_or(0)
}

/// Waits for the start with this index, and returns the counter that it found. Two starts can find the same counter.
async fn counter_at_start(host: &Host, index: usize) -> u64 {
    until("the start is recorded", || async { starts(host, "counts").len() > index }).await;
    starts(host, "counts")[index].parse().unwrap()
}

/// Waits until all boards know that the standby is ready.
async fn until_ready(hosts: &[&Host]) {
    for host in hosts {
        until("its standby is ready", || async {
            view(host).await.is_some_and(|view| view.ready && view.standby.is_some())
        })
        .await;
    }
}

/// Waits until `observer` knows that the service runs on this board.
async fn until_runs_on(observer: &Host, board: &str) {
    let runs_there = |view: InstanceView| view.active == board && view.state == "running";
    let what = format!("it runs on the {board}");
    until(&what, || async { view(observer).await.is_some_and(runs_there) }).await;
}

/// A mesh of two boards: the second one runs `counts`, and the first one is the ready standby.
async fn start_with_standby(mesh: &Mesh, commit: Commit) -> (Host, Host) {
    let (founder, [guest]) = mesh.found_with(["guest"]).await;
    founder.until_master_is_elected().await;
    let mut action = spec("counts", COUNTS);
    if let Action::Run(spec) = &mut action {
        spec.replicate.commit = commit;
    }
    execute(mesh, &founder, action).await;
    until_ready(&[&founder, &guest]).await;
    until("its start is recorded", || async { !starts(&guest, "counts").is_empty() }).await;
    (founder, guest)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_gets_the_whole_state_once_and_then_only_the_changes() {
    let mesh = Mesh::new();
    let (founder, guest) = start_with_standby(&mesh, Commit::Async).await;
    assert_eq!(view(&founder).await.unwrap().active, "guest");
    let costs = || {
        let cost = |event| match event {
            Event::Fetched { cost, .. } => Some(cost),
            _ => None,
        };
        founder.past().into_iter().filter_map(cost).collect::<Vec<_>>()
    };
    until("three states have arrived", || async { costs().len() >= 3 }).await;
    let costs = costs();
    assert!(costs[0].full && !costs[1].full && !costs[2].full, "{costs:?}");
    assert!(counter_value(&guest) > 0);
    let failed = |event: &Event| matches!(event, Event::CopyFailed { .. });
    assert!(!founder.past().iter().chain(&guest.past()).any(failed));
}

/// Requests a commit as the service would, and returns the result.
fn commit(host: &Host) -> String {
    let socket = host.home.join("run/live/counts.0/control.sock");
    let mut service = BufReader::new(UnixStream::connect(socket).unwrap());
    service.get_mut().set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    service.get_mut().write_all(b"commit\n").unwrap();
    let mut answer = String::new();
    service.read_line(&mut answer).unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_state_is_there_after_a_takeover() {
    let mesh = Mesh::new();
    let (founder, mut guest) = start_with_standby(&mesh, Commit::Standby).await;
    for n in 0..3 {
        std::fs::write(guest.home.join("services/counts/state/order"), n.to_string()).unwrap();
        let answer = commit(&guest);
        assert!(answer.starts_with("ok "), "{answer}");
    }
    // For the shim, dropping the node is the same as `kill -9` of the agent: the service runs until its lease
    // ends.
    drop(guest.node.take());
    until_runs_on(&founder, "founder").await;
    let order = std::fs::read_to_string(founder.home.join("services/counts/state/order")).unwrap();
    assert_eq!(order, "2", "what was acknowledged last");
    until("it wrote down where it began", || async { starts(&founder, "counts").len() == 2 }).await;
    let starts = starts(&founder, "counts");
    assert!(starts[1].parse::<u64>().unwrap() <= counter_value(&guest), "{starts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_move_loses_nothing() {
    let mesh = Mesh::new();
    let (founder, guest) = start_with_standby(&mesh, Commit::Async).await;
    execute(&mesh, &founder, Action::Move(Name::capped("counts"))).await;
    until_runs_on(&founder, "founder").await;
    assert_continues(&guest, &founder).await;
    // Back again. The other board still has the folder of its last run.
    until_ready(&[&founder, &guest]).await;
    execute(&mesh, &founder, Action::Move(Name::capped("counts"))).await;
    until_runs_on(&founder, "guest").await;
    assert_continues(&founder, &guest).await;
}

/// Checks that the first start on the new board has found the last counter of the old one.
async fn assert_continues(old: &Host, new: &Host) {
    // On a busy machine, a stall can restart the service before it moves.
    let earlier_starts = starts(old, "counts").len();
    assert_eq!(counter_at_start(new, earlier_starts).await, counter_value(old));
}
