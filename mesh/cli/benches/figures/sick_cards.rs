//! How long a database pauses when a card fails, and whether it stays when cards are only busy.

use std::thread::sleep;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Health, Lan, Speed, finish_within, until_within};

use crate::harness::database::CardFault::{self, Errors, Full, ReadOnly, Stalled};
use crate::harness::database::{Cluster, Engine, IMAGE, SLOW};

const SOAK: Duration = Duration::from_secs(30 * 60);
/// How long a database works before its card fails. Until then, the cards are busy with its first copy.
const WARM_UP: Duration = Duration::from_secs(20);

/// Each fault in each role. `HEDGEROW_ONLY` chooses the runs whose name contains its text.
/// `HEDGEROW_MEGABYTES` adds that much data to the volume.
pub(crate) fn faults() {
    let only = std::env::var("HEDGEROW_ONLY").unwrap_or_default();
    for engine in [Engine::Sqlite, Engine::Postgres] {
        for role in ["active", "standby", "master"] {
            for fault in [ReadOnly, Errors, Full, Stalled] {
                let name = format!("{engine:?}-{role}-{fault:?}");
                if name.contains(&only) {
                    let Some(figures) = measure(engine, role, fault) else { return };
                    println!("{name}: {figures}");
                }
            }
        }
    }
}

fn measure(engine: Engine, role: &str, fault: CardFault) -> Option<String> {
    let cluster = Cluster::new()?;
    let writer = cluster.run_database("db", engine)?;
    if let Ok(megabytes) = std::env::var("HEDGEROW_MEGABYTES") {
        add_data(&cluster, megabytes.parse().unwrap());
    }
    sleep(WARM_UP);
    let (roles, master) = (cluster.until_protected("db", 0, |_| true), cluster.master());
    let sick = match role {
        "active" => roles.active,
        "standby" => roles.standby,
        _ => master,
    };
    let (card, healthy) = (cluster.mesh.card(sick), (sick + 1) % 3);
    if matches!(fault, Stalled) {
        for health in [Health::Stalled, Health::Good] {
            card.set_health(health);
            sleep(Duration::from_secs(5));
        }
        assert_eq!(cluster.until_protected("db", 0, |_| true), roles, "after a short stall");
    }
    fault.begin(card);
    let start = Instant::now();
    until_within("a healthy board runs the service", SLOW, || {
        let row = cluster.service("db", healthy);
        row["state"] == "running" && row["active"] != format!("pi-{sick}")
    });
    let running = start.elapsed();
    cluster.until_protected("db", healthy, |roles| roles.idle == sick);
    let protected = start.elapsed();
    // An idle board writes nothing, so it may not notice the fault.
    if sick != roles.idle {
        cluster.until_replaced("db", sick);
    }
    let rows = writer.assert_nothing_lost(healthy);
    Some(format!(
        "runs after {running:.1?}, no commit for {:.1?}, protected after {protected:.1?}, \
         0 of {rows} rows lost (active {}, standby {}, master {master})",
        writer.longest_gap(start),
        roles.active,
        roles.standby
    ))
}

fn add_data(cluster: &Cluster, megabytes: u64) {
    let write = format!("dd if=/dev/urandom of=/data/large bs=1M count={megabytes} conv=fsync");
    for args in [&["exec", "db", "--", "sh", "-c", &write][..], &["checkpoint", "db"]] {
        let outcome = finish_within(cluster.mesh.boards[0].command(args), "", SLOW);
        assert_eq!(outcome.code, Some(0), "{}", outcome.err);
    }
    // The standby writes its copy.
    sleep(Duration::from_secs(megabytes / 5));
}

/// Uploads, image pulls and a memory leak beside two databases. No database may move or restart.
pub(crate) fn soak() {
    let Some(cluster) = Cluster::new() else { return };
    let Some(postgres) = cluster.run_database("postgres", Engine::Postgres) else { return };
    let sqlite = cluster.run_database("sqlite", Engine::Sqlite).unwrap();
    let store = "dd of=/data/upload bs=1M count=50 iflag=fullblock conv=fsync && echo stored";
    let keys = format!("command: nc -ll -p 7002 -e sh -c '{store}', ports: ['7002:7002']");
    cluster.run("files", &format!("image: {IMAGE}, {keys}, volumes: [data:/data]"), &[]);
    cluster.until_protected("files", 0, |_| true);
    let observe = || {
        ["postgres", "sqlite", "files"].map(|name| {
            let row = cluster.service(name, 0);
            let init = ["exec", name, "--", "busybox", "cut", "-d ", "-f22", "/proc/1/stat"];
            let start_time: u64 = cluster.mesh.boards[0].text(&init).out.trim().parse().unwrap();
            (row["active"].clone(), row["epoch"].clone(), start_time)
        })
    };
    let before = observe();
    // `tail` keeps a line in memory, and this line never ends.
    let leak = "while sleep 1; do head -c 10000000 /dev/zero; done | tail";
    let place = format!("constraints: ['node.hostname == {}']", before[0].0.as_str().unwrap());
    let keys = format!("command: sh -c '{leak}', deploy: {{ placement: {{ {place} }} }}");
    // Without a reservation, the leak would overbook its board, and the master would move the database away.
    cluster.run("leak", &format!("image: {IMAGE}, mem_reservation: 64m, {keys}"), &[]);

    let (start, mut rounds) = (Instant::now(), 0);
    while start.elapsed() < SOAK {
        rounds += 1;
        let upload = format!("head -c 50M /dev/urandom | busybox nc {} 7002", Lan::address(0));
        assert!(cluster.mesh.lan.shell(3, &upload).contains("stored"));
        pull_new_image(&cluster, rounds);
        assert_eq!(observe(), before, "a service has moved or restarted");
        eprintln!("round {rounds} after {:.0?}", start.elapsed());
    }
    println!("{rounds} uploads and image pulls; the leak: {}", cluster.service("leak", 0)["why"]);
    for (name, writer) in [("PostgreSQL", &postgres), ("SQLite", &sqlite)] {
        let (rows, gap) = (writer.assert_nothing_lost(0), writer.longest_gap(start));
        println!("{name}: 0 of {rows} rows lost, longest pause {gap:.1?}");
    }
    let pauses = cluster.mesh.boards.iter().map(|it| it.log().matches("so it is paused").count());
    println!("pauses for lack of a lease: {}", pauses.sum::<usize>());
    for name in ["postgres", "sqlite", "files"] {
        let active = cluster.until_protected(name, 0, |_| true).active;
        let why = cluster.mesh.boards[active].text(&["why", name]).prose();
        let leases = why.split(" - ").filter(|it| it.starts_with("its leases"));
        leases.for_each(|it| println!("{name}: {it}"));
    }
    wear_a_card(&cluster);
}

/// Only a card that has become slow gets a warning, not a busy one.
fn wear_a_card(cluster: &Cluster) {
    let problems = || cluster.mesh.boards[0].status().unwrap()["problems"].to_string();
    assert!(!problems().contains("disk-failing"), "{}", problems());
    let active = cluster.until_protected("sqlite", 0, |_| true).active;
    cluster.mesh.card(active).set_speed(Speed::WORN);
    let start = Instant::now();
    until_within("the worn card is reported", SLOW, || problems().contains("disk-failing"));
    println!("a worn card is reported after {:.0?}", start.elapsed());
}

/// Gives a service an image with 30 MB that no board has.
fn pull_new_image(cluster: &Cluster, tag: u32) {
    let image = format!("127.0.0.1:5000/large:{tag}");
    let script = format!(
        "set -e; cd {}/tools; head -c 30M /dev/urandom >noise
        umoci insert --image image:new --tag large noise /noise
        skopeo copy -q --dest-tls-verify=false oci:image:large docker://{image}",
        cluster.dir.path().display()
    );
    cluster.mesh.lan.shell(0, &script);
    cluster.run("large", &format!("image: {image}, command: sleep 9999"), &[]);
}
