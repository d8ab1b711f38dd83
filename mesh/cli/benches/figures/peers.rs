//! Measures the same power cut with Hedgerow and with Debian's failover tools (`tests/stacks/peer-board`). Redis runs
//! in a container behind a floating address. The volume with the append-only file is copied each second.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use crate::client::{Client, median};
use crate::harness::site::{STACKS, Site};

const ADDRESS: &str = "192.0.2.50";
const RUNS: u64 = 5;
const SERVICE: &str = r#"
name = "redis"
image = "127.0.0.1:5000/tools"
command = ["redis-server", "--dir", "/data", "--appendonly", "yes", "--protected-mode", "no"]
volumes = ["data:/data"]
port = [{ name = "redis", port = 6379, publish = 6379 }]
address = "192.0.2.50/24"
replicate = { every = "1s" }
"#;

/// Returns the seconds without a reply, and the number of acknowledged writes that are lost. `peer` names the other
/// failover tool, and is None for Hedgerow.
fn measure(peer: Option<&str>, run: u64) -> Option<(f64, f64)> {
    let mut site =
        Site::new("redis-server redis-cli podman keepalived rsync corosync pacemakerd cibadmin")?;
    site.push_tools("redis-server");
    if let Some(peer) = peer {
        for host in 0..3 {
            let (script, number) = (format!("{STACKS}/peer-board"), (host + 1).to_string());
            let folder = site.path(&number);
            site.spawn(
                host,
                &format!("{number}.log"),
                &[&script, peer, &number, folder.to_str().unwrap()],
            );
        }
    } else {
        site.start("lan");
        fs::write(site.path("redis.toml"), SERVICE).unwrap();
        site.run("redis.toml").json();
        site.protected();
    }
    let client = Client::fill(&site, ADDRESS, 1);
    // The board dies at different times between two copies.
    client.pauses_during(|| sleep(Duration::from_millis(5000 + run * 1000 / RUNS)));
    let has_address = |host: &usize| site.lan.shell(*host, "ip address").contains(ADDRESS);
    let pauses = client.pauses_during(|| site.crash((0..3).find(has_address).unwrap()));
    Some((pauses[0], client.lost() as f64))
}

pub(crate) fn power_cut_versus_podman_and_pacemaker() {
    for (name, peer) in [
        ("Hedgerow, preset `lan`", None),
        ("podman, keepalived and rsync", Some("keepalived")),
        ("podman, Pacemaker, Corosync and rsync", Some("pacemaker")),
    ] {
        let runs = (0..RUNS).map(|run| measure(peer, run));
        let Some((pauses, lost)) = runs.collect::<Option<(Vec<_>, Vec<_>)>>() else { return };
        println!("\npeer: {name}: {:.2} s, {} writes", median(pauses), median(lost));
    }
}
