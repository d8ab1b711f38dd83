//! Measures redis with `keep = "memory"`. Redis writes no file, so its data can only survive in its memory.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hedgerow_testkit::until_within;
use serde_json::{Value, json};

use crate::client::{Client, median};
use crate::harness::site::{SLOW_TIMEOUT, Site, address};

const REDIS: [&str; 5] = ["redis-server", "--save", "", "--protected-mode", "no"];
const RUNS: usize = 5;

fn site() -> Option<Site> {
    let site = Site::new("criu redis-server redis-cli")?;
    site.push_tools("redis-server");
    Some(site)
}

/// Starts boards that run Redis. `every` is the number of seconds between two copies to the standby.
fn running(every: u64) -> Option<Site> {
    let mut site = site()?;
    site.start("lan");
    let file = format!(
        r#"name = "redis"
        image = "127.0.0.1:5000/tools"
        command = {REDIS:?}
        port = [{{ name = "redis", port = 6379, publish = 6379 }}]
        keep = "memory"
        replicate = {{ every = "{every}s" }}"#
    );
    fs::write(site.path("redis.toml"), file).unwrap();
    site.run("redis.toml").json();
    Some(site)
}

/// Loads Redis with values, and waits until the standby has them. Returns a client of the standby's published port.
fn loaded_client(site: &Site, megabytes: u64) -> Client<'_> {
    let client = Client::fill(site, &address(site.protected().1), megabytes);
    site.boards[0].sync_standby("redis");
    client
}

fn summary(seconds: Vec<f64>) -> String {
    let max = seconds.iter().copied().fold(0.0, f64::max);
    format!("median {:.2} s, max {max:.2} s", median(seconds))
}

pub(crate) fn takeover() {
    let one = |run: usize| {
        let site = running(5)?;
        let client = loaded_client(&site, 64);
        // The board dies at different times between two copies.
        client.pauses_during(|| sleep(Duration::from_secs(run as u64)));
        let pauses = client.pauses_during(|| site.crash(site.protected().0));
        Some((pauses[0], client.lost()))
    };
    let Some((pauses, lost)) = (0..RUNS).map(one).collect::<Option<(Vec<_>, Vec<_>)>>() else {
        return;
    };
    println!("\ntakeover: {}; at most {} writes lost", summary(pauses), lost.iter().max().unwrap());
}

pub(crate) fn planned_move() {
    let Some(site) = running(5) else { return };
    let client = loaded_client(&site, 64);
    let one = |_| {
        site.protected();
        client.pauses_during(|| sleep(Duration::from_secs(2)));
        client.pauses_during(|| drop(site.boards[0].json(&["failover", "redis"])))[0]
    };
    let pauses = (0..RUNS).map(one).collect();
    assert_eq!(client.lost(), 0);
    println!("\nmove: {}; no write lost", summary(pauses));
}

pub(crate) fn copies() {
    for megabytes in [16, 64, 256] {
        let Some(plain) = plain_checkpoints(megabytes) else { return };
        println!("\n{megabytes} MB: {plain}");
        for every in [1, 5] {
            let site = running(every).unwrap();
            println!("{megabytes} MB: every {every} s: {}", mesh_copies(&site, megabytes));
        }
    }
}

fn mesh_copies(site: &Site, megabytes: u64) -> String {
    let client = loaded_client(site, megabytes);
    let (active, standby) = site.protected();
    let captures = || -> Vec<f64> {
        let log = site.boards[active].log();
        let numbers =
            log.split("all_us=").skip(1).filter_map(|rest| rest.split(' ').next()?.parse().ok());
        numbers.map(|us: f64| us / 1e6).collect()
    };
    let copied = |count: usize| {
        let before = captures().len();
        until_within("the memory is copied", SLOW_TIMEOUT, || captures().len() >= before + count);
    };
    client.pauses_during(|| copied(1));
    let began = Instant::now();
    let pauses = client.pauses_during(|| copied(RUNS));
    let interval = began.elapsed().as_secs_f64() / RUNS as f64;
    let events = site.boards[standby].events();
    let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let deltas = events
        .filter(|event| event["event"] == "fetched")
        .filter_map(|event| event["wire_bytes"].as_f64());
    format!(
        "frozen {:.2} s, checkpoint {:.2} s, delta {:.2} MB, {interval:.1} s apart",
        pauses[RUNS / 2],
        median(captures().into_iter().rev().take(RUNS)),
        median(deltas.rev().take(RUNS)) / 1e6
    )
}

/// Measures the same container and client with runc alone. The checkpoint images are written to a tmpfs, and are never
/// read.
fn plain_checkpoints(megabytes: u64) -> Option<String> {
    let mut site = site()?;
    let path = site.path("tools/bundle/config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config["process"]["args"] = json!(REDIS);
    config["process"]["terminal"] = json!(false);
    config["process"]["rlimits"] = json!([]);
    config["annotations"] = json!({ "org.criu.config": site.path("criu.conf") });
    config["linux"]["namespaces"] =
        ["pid", "ipc", "uts", "mount"].map(|kind| json!({ "type": kind })).into();
    fs::write(path, config.to_string()).unwrap();
    fs::write(site.path("criu.conf"), "tcp-close\nnetwork-lock skip\n").unwrap();
    let name = format!("hedgerow-plain-{}", std::process::id());
    site.spawn(
        0,
        "runc.log",
        &["runc", "--root", "notes", "run", "--bundle", "tools/bundle", &name],
    );
    let client = Client::fill(&site, &address(0), megabytes);
    let images = format!("/dev/shm/{name}");
    let checkpoint =
        format!("runc --root notes checkpoint --leave-running --image-path {images} {name}");
    let mut times = Vec::new();
    let one = |_| {
        let pauses = client.pauses_during(|| {
            let began = Instant::now();
            site.shell(&checkpoint);
            times.push(began.elapsed().as_secs_f64());
        });
        fs::remove_dir_all(&images).unwrap();
        pauses[0]
    };
    let frozen = median((0..RUNS).map(one));
    site.shell(&format!("runc --root notes delete --force {name}"));
    Some(format!("`runc checkpoint`: frozen {frozen:.2} s, checkpoint {:.2} s", median(times)))
}
