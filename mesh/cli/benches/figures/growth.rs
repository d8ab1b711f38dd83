//! Measures whether the memory of the agents stays level through many backups and planned failovers.

use std::fs;

use hedgerow_testkit::{Board, until};

use crate::harness::site::Site;

const ROUNDS: u32 = 200;
const ROUNDS_PER_LINE: u32 = 20;
const FILE: &str = r#"
name: shop
services:
  db: {image: "127.0.0.1:5000/tools", command: sleep 100000, stop_signal: SIGKILL, volumes: ["data:/data"]}
volumes: {data: {}}
"#;
const FILL: &str = "busybox head -c 50000000 /dev/urandom >/data/large; \
                    for name in $(busybox seq 1000); do echo $name >/data/$name; done";

pub(crate) fn agents() {
    let Some(mut site) = Site::new("") else { return };
    site.push_tools("");
    site.start("wan");
    fs::write(site.path("compose.yaml"), FILE).unwrap();
    fs::write(site.path("passphrase"), "tulip and aster").unwrap();
    site.run("compose.yaml").json();
    in_container(&site, FILL);

    let [folder, passphrase] =
        ["backups", "passphrase"].map(|it| site.path(it).display().to_string());
    let backup = ["backup", &folder, "--passphrase-file", &passphrase];
    for command in [&backup[..], &["failover", "shop"]] {
        for round in 1..=ROUNDS {
            let block = round * 37 % 700;
            let change = format!(
                "busybox dd if=/dev/urandom of=/data/large bs=64k seek={block} count=4 conv=notrunc,fsync"
            );
            in_container(&site, &change);
            site.boards[0].json(command);
            if round.is_multiple_of(ROUNDS_PER_LINE) {
                let megabytes = Vec::from_iter(site.boards.iter().map(private_megabytes));
                println!(
                    "growth: after {} {round}: the agents have {megabytes:.1?} MB",
                    command[0]
                );
            }
        }
    }
}

fn in_container(site: &Site, line: &str) {
    site.protected();
    // After a failover, the container may still be starting.
    let exec = ["exec", "shop", "--", "sh", "-c", line];
    until("the container runs", || site.boards[0].text(&exec).code == Some(0));
}

/// The resident memory of the agent, without the pages of its program.
fn private_megabytes(board: &Board) -> f64 {
    let id = board.daemon.as_ref().unwrap().id();
    let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:")).unwrap();
    let kibibytes: f64 = line.split_whitespace().next().unwrap().parse().unwrap();
    kibibytes * 1024.0 / 1e6
}
