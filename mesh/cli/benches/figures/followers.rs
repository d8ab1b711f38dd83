//! What a third copy gains after a death, and what a slow link to it costs.

use std::fs;
use std::time::{Duration, Instant};

use hedgerow_testkit::{
    Hardware, Lan, Running, Speed, Unflushed, board_number, finish_within, until_within,
};

use crate::harness::database::{Cluster, IMAGE, SLOW};

const OFFICE: usize = 2;
const FILL_TIME_MAX: Duration = Duration::from_secs(1800);
const ROUNDS: usize = 9;
const COMMITS: u32 = 500;

/// Cuts the power of each role of a large volume, under commits. `HEDGEROW_MEGABYTES` chooses its size.
pub(crate) fn large() {
    let megabytes = std::env::var("HEDGEROW_MEGABYTES").map_or(5000, |it| it.parse().unwrap());
    let card_bytes = (2 * megabytes + 4000) << 20;
    let fast = Hardware {
        card_bytes,
        card_speed: Speed::UNLIMITED,
        link_bits_per_second: 10_000_000_000,
        ..Hardware::default()
    };
    let Some(mut cluster) = Cluster::with(fast, |_| ()) else { return };
    cluster.extensions = "replicate: { copies: 3 }";
    let writer = cluster.run_database("db", crate::harness::database::Engine::Sqlite).unwrap();

    let write = format!("dd if=/dev/urandom of=/data/large bs=1M count={megabytes} conv=fsync");
    let command = cluster.mesh.boards[0].command(&["exec", "db", "--", "sh", "-c", &write]);
    assert_eq!(finish_within(command, "", FILL_TIME_MAX).code, Some(0));
    until_caught_up(&cluster, "db", 0);

    // Only the first copy has had fast hardware.
    let weak = Hardware { card_bytes, ..Hardware::default() };
    cluster.mesh.hardware.fill(weak);
    for board in 0..3 {
        cluster.mesh.card(board).set_speed(weak.card_speed);
        cluster.mesh.lan.limit_rate(board, weak.link_bits_per_second);
    }

    for role in ["active", "standby", "active"] {
        let roles = cluster.until_protected("db", 0, |_| true);
        let dead = if role == "active" { roles.active } else { roles.standby };
        let start = Instant::now();
        cluster.mesh.cut_power(&[dead], Unflushed::Lost);
        cluster.until_protected("db", roles.idle, |now| now.idle == dead);
        let protected = start.elapsed();
        let rows = writer.assert_nothing_lost(roles.idle);

        let start = Instant::now();
        cluster.mesh.boot(dead);
        until_caught_up(&cluster, "db", roles.idle);
        println!(
            "{megabytes} MB, the {role} dies: protected after {protected:.1?}, 0 of {rows} rows lost; \
             it follows {:.1?} after its boot",
            start.elapsed()
        );
    }
}

/// Compares the commits of two equal databases on the same two boards. One has a follower 40 ms away, on 10 Mbit/s.
pub(crate) fn slow() {
    let mut delay = None;
    let cluster = Cluster::with(Hardware::default(), |mesh| {
        let home = &mesh.boards[OFFICE].home;
        fs::create_dir_all(home)
            .and_then(|()| fs::write(home.join("hedgerow.toml"), "labels.site = 'office'"))
            .unwrap();
        mesh.lan.limit_rate(OFFICE, 10_000_000);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/figures/delay.py");
        delay = Some(Running(
            mesh.lan.spawn(OFFICE, &["python3", script, &Lan::address(OFFICE), "20"]),
        ));
        until_within("the delay works", SLOW, || {
            mesh.lan.shell(OFFICE, "ip -o link").contains("inner: <BROADCAST,MULTICAST,UP")
        });
    });
    let Some(mut cluster) = cluster else { return };

    let databases =
        [("two", 7002, "replicate: { copies: 2 }"), ("three", 7003, "replicate: { copies: 3 }")];
    for (name, port, extensions) in databases {
        cluster.extensions = extensions;
        let command = format!("nc -ll -p {port} -e /bin/sqlite3 -bail /data/db");
        let place = "deploy: { placement: { constraints: ['node.labels.site != office'] } }";
        let keys = format!("ports: ['{port}:{port}'], volumes: [data:/data], {place}");
        cluster.run(name, &format!("image: {IMAGE}, command: \"{command}\", {keys}"), &[]);
        if cluster.until_protected(name, 0, |_| true).active != 0 {
            cluster.mesh.boards[0].json(&["failover", name]);
        }
        cluster.until_protected(name, 0, |roles| roles.active == 0);
    }
    until_caught_up(&cluster, "three", 0);

    for is_plugged in [true, false] {
        cluster.mesh.lan.plug(OFFICE, is_plugged);
        let mut ratios =
            Vec::from_iter((0..ROUNDS).map(|_| commit(&cluster, 7003) / commit(&cluster, 7002)));
        ratios.sort_by(f64::total_cmp);
        let listed = cluster.mesh.boards[0].json(&["ps", "three"]);
        println!(
            "plugged: {is_plugged}: commits take {:.2} times as long as with two copies ({:.2} to {:.2}); lag {} ms; {}",
            ratios[ROUNDS / 2],
            ratios[0],
            ratios[ROUNDS - 1],
            listed[0]["follower"]["lag_ms"],
            sizes(&cluster)
        );
    }

    let start = Instant::now();
    cluster.mesh.lan.plug(OFFICE, true);
    until_caught_up(&cluster, "three", 0);
    println!("it has caught up after {:.1?}; {}", start.elapsed(), sizes(&cluster));
}

/// The seconds for one round of commits.
fn commit(cluster: &Cluster, port: u16) -> f64 {
    let setup = "pragma journal_mode = wal; create table if not exists t (v);";
    let inserts = format!("yes 'insert into t values (randomblob(1000));' | head -n {COMMITS}");
    let sql = format!("echo '{setup}'; {inserts}; echo 'select 6 * 7;'; echo .quit");
    let start = Instant::now();
    let answer =
        cluster.mesh.lan.shell(3, &format!("({sql}) | busybox nc {} {port}", Lan::address(0)));
    assert!(answer.contains("42"), "{answer}");
    start.elapsed().as_secs_f64()
}

/// The space that each database takes on the active, with its log in memory.
fn sizes(cluster: &Cluster) -> String {
    let size = |name: &str| {
        let home = cluster.mesh.boards[0].home.display();
        let script = format!(
            "du -sLkc {home}/copies/{name}.0 {home}/services/{name} | tail -n 1 | cut -f 1"
        );
        format!("{name} takes {} kB", cluster.mesh.shell(0, &script).out.trim())
    };
    format!("{}, {}", size("two"), size("three"))
}

fn until_caught_up(cluster: &Cluster, name: &str, board: usize) {
    until_within("the follower has caught up", FILL_TIME_MAX, || {
        let listed = &cluster.mesh.boards[board].json(&["ps", name])[0];
        let follower = &listed["follower"];
        let is_third = || board_number(&follower["board"]) != board_number(&listed["standby"]);
        follower["up"] == true
            && follower["lag_ms"].as_u64().is_some_and(|ms| ms < 2000)
            && is_third()
    });
}
