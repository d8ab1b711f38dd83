//! A service that waits in an fsync when its lease ends is paused like any other.

use hedgerow_testkit::{skip, until};
use rustix::process::Signal;

use super::Cluster;

#[test]
fn a_paused_writer_continues_with_its_epoch_and_dies_with_it() {
    let Some(cluster) = Cluster::new() else { return };
    // A cgroup is named by service and process id, and the boards of parallel tests have the same ids. So no other test may
    // have a service of this name.
    // This check would kill a service that it probes during the pause.
    let health =
        r#"health = { command = ["sleep", "0.5"], every = "1s", timeout = "2s", fail_after = 2 }"#;
    cluster.run(
        "paused",
        &format!("{health}\nreplicate = {{ engine = \"log\", fsync = \"strict\" }}"),
    );
    let row = cluster.until_fsync("paused", "protected");
    let [active, standby]: [usize; 2] =
        ["active", "standby"].map(|role| row[role].as_str().unwrap().parse().unwrap());
    let (third, board) = (3 - active - standby, &cluster.boards[active]);
    if !board.home.join("run/live/paused.0/cgroup").exists() {
        return skip("no cgroup here");
    }
    let writes_more = || {
        let before = cluster.acked("paused");
        until("it writes", || cluster.acked("paused") > before + 5);
    };
    writes_more();

    cluster.signal(third, "up", Signal::STOP);
    cluster.signal(standby, "up", Signal::STOP);
    let view = || board.status().unwrap()["workloads"][0].clone();
    until("it is paused", || view()["state"] == "paused");
    // Longer than the shim waits for an agent.
    std::thread::sleep(std::time::Duration::from_secs(6));
    assert!(view()["state"] == "paused" && view()["ready"] == false, "{}", view());
    cluster.signal(standby, "up", Signal::CONT);
    writes_more();
    cluster.signal(third, "up", Signal::CONT);
    until("all boards call it protected", || {
        cluster
            .boards
            .iter()
            .map(|it| it.ps())
            .all(|ps| ps[0]["state"] == "running" && ps[0]["ready"] == true)
    });
    assert_eq!(cluster.lines("paused-starts"), ["0"]);

    cluster.signal(active, "up", Signal::STOP);
    until("the standby takes over", || cluster.lines("paused-starts").len() == 2);
    cluster.signal(active, "up", Signal::CONT);
    until("the old process is gone", || cluster.mounts(active) == 0);
    writes_more();
    assert_eq!(cluster.lines("paused-starts"), ["0", "0"]);
    let acked = cluster.lines("paused-acked").into_iter().map(|it| it.parse::<u64>().unwrap());
    assert!(acked.is_sorted_by(|a, b| a < b), "the old process has run again");
}
