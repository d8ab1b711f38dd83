//! `sync` in a service waits for the standby, as an fsync does.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::until;
use serde_json::json;

use super::Cluster;
use crate::harness::program::file;

/// Writes and syncs when the test asks for it. A plain `sync` would wait for the stalled cards of other tests.
const SCRIPT: &str = r#"
when() { until [ -e "$0/$1" ]; do sleep 0.1; done; }
(when later; sync -f /proc && touch "$0/other-mount") &
when go; echo kept > state/note; sync -f state && touch "$0/service"
exec sleep 600
"#;

#[test]
fn a_sync_of_the_service_or_of_exec_waits_for_the_standby() {
    let Some(mut cluster) = Cluster::new() else { return };
    let reports = cluster.reports.path().to_owned();
    let text = format!(
        "name = 'syncs'\ncommand = {}\nstate = 'state'\nreplicate.fsync = 'strict'\n\
         place.constraints = ['node.hostname != 0']",
        json!(["sh", "-c", SCRIPT, reports])
    );
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    let row = cluster.until_fsync("syncs", "protected");
    let [active, standby]: [usize; 2] =
        ["active", "standby"].map(|role| row[role].as_str().unwrap().parse().unwrap());

    cluster.cut_power(standby);
    let has = |name| reports.join(name).exists();
    fs::write(reports.join("go"), "").unwrap();
    let line = format!("(sync -f state && touch {}/exec) >/dev/null 2>&1 &", reports.display());
    cluster.boards[0].text(&["exec", "syncs", "--", "sh", "-c", &line]);
    cluster.until_fsync("syncs", "waiting");
    sleep(Duration::from_secs(1));
    fs::write(reports.join("later"), "").unwrap();
    until("a sync of another mount returns", || has("other-mount"));
    assert!(!has("service") && !has("exec"));

    cluster.up(standby);
    until("both syncs return", || has("service") && has("exec"));
    cluster.until_fsync("syncs", "protected");
    cluster.cut_power(active);
    let read = || cluster.boards[0].text(&["exec", "syncs", "--", "cat", "state/note"]).out;
    until("the standby has the write", || read() == "kept\n");
}
