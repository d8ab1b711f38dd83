//! Measures the network routes to a container with Hedgerow, with Docker and with an earlier build.
//!
//! iperf3 sends to the container. One Redis client measures the round trip. The variable `HEDGEROW_BEFORE` can name the
//! earlier build of the program. All routes exist at once, and each round measures them one after the other. Each
//! result is the median of all rounds.

use std::fs;

use hedgerow_testkit::until;
use serde_json::Value;

use crate::client::median;
use crate::harness::docker::Docker;
use crate::harness::site::{PHONE, Site, address};

const ROUNDS: usize = 5;
/// Boards prefer QUIC.
const QUIC: &str = "/ip4/0.0.0.0/udp/0/quic-v1";
const TOOLS: &str = "iperf3 redis-server redis-benchmark";
/// The common part of the compose files. `HOST` stands for the board that runs the file. The containers `client` and
/// `caller` run each shell line that they receive on port 23.
const FILE: &str = r#"
x-all: &all {image: 127.0.0.1:5000/tools, stop_grace_period: 1s, networks: [front], deploy: {placement: {constraints: [node.hostname == HOST]}}}
networks: {front: {name: front}}
"#;
const SERVERS: &str = r#"
name: servers
services:
  server: {<<: *all, ports: ["5201:5201", "6379:6379"], command: [sh, -c, "iperf3 -s & exec redis-server --protected-mode no --save ''"]}
  client: {<<: *all, ports: ["2300:23"], command: nc -ll -p 23 -e sh}
"#;
const CALLER: &str = r#"
name: callerNUMBER
services:
  caller: {<<: *all, ports: ["230NUMBER:23"], command: nc -ll -p 23 -e sh}
"#;

/// A route to the server: its name, its site, the port of the container shell that runs the client (None: the host
/// `PHONE` runs the client), and the server's host name or address.
type Route<'a> = (String, &'a Site, Option<u16>, String);

fn file(site: &Site, name: &str, text: &str, board: usize) {
    fs::write(site.path(name), format!("{FILE}{text}").replace("HOST", &format!("pi-{board}")))
        .unwrap();
}

fn site() -> Option<Site> {
    let site = Site::new(TOOLS)?;
    site.push_tools(TOOLS);
    file(&site, "servers.yaml", SERVERS, 0);
    Some(site)
}

/// The CPU seconds that each agent of a site has used.
fn processor_time(site: &Site) -> Vec<f64> {
    let of = |host: usize| {
        let line = format!(
            "for id in $(pgrep -f -- '[-]-home {} up'); do cat /proc/$id/stat; done",
            site.boards[host].home.display()
        );
        let ticks = |line: &str| {
            line.split(' ').skip(13).take(2).map(|it| it.parse::<f64>().unwrap()).sum::<f64>()
        };
        site.lan.shell(host, &line).lines().map(ticks).sum::<f64>()
            / rustix::param::clock_ticks_per_second() as f64
    };
    (0..site.boards.len()).map(of).collect()
}

/// Gbit/s, the round trip in µs, and the Gbit for each second of processor time in the busiest agent.
fn measure((_, site, shell, host): &Route<'_>) -> Option<[f64; 3]> {
    let run = |command: String| {
        let line = shell.map_or(command.clone(), |port| {
            format!("printf '{command}; exit\\n' | busybox nc {} {port}", address(0))
        });
        String::from_utf8(site.lan.output(PHONE, &line).stdout).unwrap()
    };
    let before = processor_time(site);
    let report: Value = serde_json::from_str(&run(format!("iperf3 -J -t 2 -c {host}"))).ok()?;
    let busiest = processor_time(site)
        .iter()
        .zip(before)
        .map(|(now, before)| now - before)
        .fold(0.0, f64::max);
    let received = &report["end"]["sum_received"];
    let pings = run(format!("redis-benchmark -h {host} -c 1 -n 5000 -t ping_inline --csv"));
    let per_second: f64 = pings.lines().last()?.split('"').nth(3)?.parse().ok()?;
    Some([
        received["bits_per_second"].as_f64()? / 1e9,
        1e6 / per_second,
        received["bytes"].as_f64()? * 8e-9 / busiest,
    ])
}

fn routes_of<'a>(name: &str, site: &'a Site) -> Vec<Route<'a>> {
    let mut routes = vec![
        ("inside a file", Some(2300), "server".to_owned()),
        ("published port", None, address(0)),
    ];
    if !site.boards.is_empty() {
        routes.push(("published port of another board", None, address(1)));
    }
    routes
        .into_iter()
        .map(|(route, shell, host)| (format!("{name}: {route}"), site, shell, host))
        .collect()
}

pub(crate) fn versus_docker() {
    let Some((mut current, plain)) = site().zip(site()) else { return };
    let Some(docker) = Docker::start(&plain.lan, 0) else { return };
    docker.compose(&plain.path("servers.yaml"), &["up", "--detach"]);
    current.start_program("sd", QUIC, std::env::var_os("HEDGEROW_PROGRAM"));
    current.run("servers.yaml").json();
    let before = std::env::var_os("HEDGEROW_BEFORE").and_then(|program| {
        let mut site = site()?;
        site.start_program("sd", QUIC, Some(program));
        site.run("servers.yaml").json();
        Some(site)
    });
    let mut routes = routes_of("Docker", &plain);
    routes.extend(before.iter().flat_map(|site| routes_of("earlier build", site)));
    routes.extend(routes_of("Hedgerow", &current));
    for (number, board, route) in
        [(1, 0, "between files on one board"), (2, 1, "between two boards")]
    {
        let name = format!("caller{number}.yaml");
        file(&current, &name, &CALLER.replace("NUMBER", &number.to_string()), board);
        current.run(&name).json();
        routes.push((
            format!("Hedgerow: {route}"),
            &current,
            Some(2300 + number),
            "server".to_owned(),
        ));
    }
    let mut rounds = vec![Vec::new(); routes.len()];
    for _ in 0..ROUNDS {
        for (route, samples) in routes.iter().zip(&mut rounds) {
            until(&route.0, || measure(route).map(|it| samples.push(it)).is_some());
        }
    }
    for ((name, _, _, host), samples) in routes.iter().zip(rounds) {
        let [speed, trip, per_core] = [0, 1, 2].map(|at| median(samples.iter().map(|it| it[at])));
        let is_remote = *host == address(1) || name.ends_with("two boards");
        let core = if is_remote && name.starts_with("Hedgerow") {
            format!(", {per_core:.1} Gbit/s for one core")
        } else {
            String::new()
        };
        println!("forwarding: {name}: {speed:.1} Gbit/s, {trip:.0} µs{core}");
    }
}
