//! Measures the time from a power cut until a container with a volume answers from another board: with the preset `auto`
//! on a quiet LAN, and with Docker Swarm and keepalived.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::sync::OnceLock;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::{Lan, TIMEOUT, board_number, round_trip, until, until_within};
use serde_json::Value;

use crate::client::median;
use crate::floating::{FASTEST, Fault, measure_keepalived};
use crate::harness::docker::Docker;
use crate::harness::site::{PHONE, Site, address};

const RUNS: u32 = 5;
/// The time in which `auto` reaches its shortest lease.
const SETTLE: Duration = Duration::from_secs(65);
/// The time between two requests of the client, for any of the services.
const STEP: Duration = Duration::from_millis(10);
const FIRST_PORT: u16 = 8080;
/// Serves a page that differs for each new volume.
const SERVE: &str =
    "[ -e /data/id ] || cat /proc/sys/kernel/random/uuid >/data/id; exec httpd -f -p 80 -h /data";

/// The published port of a service on the boards that may take it over.
type Addresses = Vec<String>;

pub(crate) fn one_service() {
    report("Hedgerow", measure(RUNS, 1, false));
}

pub(crate) fn with_master() {
    report("Hedgerow, the master dies too", measure(RUNS, 1, true));
}

pub(crate) fn eight_services() {
    // So many starts would stall the other meshes, which then lengthen their leases.
    let runs: Option<Vec<_>> = (0..3).map(|_| measure(1, 8, false)).collect();
    report("Hedgerow, the last of eight services", runs.map(|it| it.concat()));
}

pub(crate) fn peers() {
    if let Some(all) = (0..RUNS).map(|_| swarm()).collect::<Option<Vec<_>>>() {
        let kept = all.iter().filter(|(_, is_kept)| *is_kept).count();
        let times = summary(all.iter().map(|(seconds, _)| *seconds).collect());
        println!("Docker Swarm: {times}; {kept} of {RUNS} volumes kept");
    }
    let keepalived = |_| measure_keepalived(FASTEST, Fault::Unplugged).map(|it| it.0);
    if let Some(all) = (0..RUNS).map(keepalived).collect() {
        println!("keepalived, only the address: {}", summary(all));
    }
}

fn summary(seconds: Vec<f64>) -> String {
    format!("median {:.2} s of {seconds:.2?}", median(seconds.clone()))
}

fn report(name: &str, seconds: Option<Vec<f64>>) {
    seconds.into_iter().for_each(|it| println!("{name}: {}", summary(it)));
}

/// All meshes settle together, and then lose a board one after the other.
fn measure(meshes: u32, services: u16, is_master: bool) -> Option<Vec<f64>> {
    let sites: Vec<_> = (0..meshes).map(|_| start(services, is_master)).collect::<Option<_>>()?;
    sleep(SETTLE);
    let times = sites.into_iter().zip(0..).map(|((site, active), run)| {
        let why = |number| site.boards[active].text(&["why", &format!("web{number}")]).prose();
        // A service that has got another standby meanwhile begins with a longer lease again.
        until_within("all links are measured", SETTLE * 3, || {
            sleep(Duration::from_secs(5));
            (0..services).all(|number| !why(number).contains("still being measured"))
        });
        // A delay can lengthen the lease of any service, which explains a slow run.
        for why in (0..services).map(why) {
            let leases = why.split(" - ").filter(|it| it.starts_with("its leases"));
            leases.for_each(|it| eprintln!("{it}"));
        }
        assert_eq!(master(&site) == active, is_master, "another master was elected");
        let rows = site.boards[active].ps();
        let on_standby = |(row, port): (&Value, u16)| {
            assert_eq!(board_number(&row["active"]), active, "a needless takeover: {row}");
            vec![format!("{}:{port}", address(board_number(&row["standby"])))]
        };
        let all = rows.as_array().unwrap().iter().zip(FIRST_PORT..).map(on_standby);
        let all: Vec<Addresses> = all.collect();
        let (_, before) = until_all_answer(&site.lan, &all);
        // The board dies at different times between two heartbeats.
        sleep(Duration::from_millis(1000) + Duration::from_millis(125) * run / RUNS);
        let seconds = time_after_crash(&site, active, &all, |after| assert_eq!(after, before));
        drop(site);
        sleep(Duration::from_secs(1));
        seconds
    });
    Some(times.collect())
}

/// A mesh whose services run on one board, and the number of that board.
fn start(services: u16, is_master: bool) -> Option<(Site, usize)> {
    let mut site = Site::new("")?;
    site.push_tools("");
    site.start("auto");
    let active = (master(&site) + usize::from(!is_master)) % 3;
    let until_protected = || {
        until("all services are protected", || {
            let rows = site.boards[active].ps();
            let is_settled = |it: &Value| it["fsync"] == "protected" && it["fill"].is_null();
            rows.as_array().unwrap().iter().all(is_settled)
        });
    };
    for number in 0..services {
        let (name, port) = (format!("web{number}"), FIRST_PORT + number);
        let file = format!(
            "name: {name}\nvolumes: {{ data: }}\nservices: {{ web: {{ image: '127.0.0.1:5000/tools', \
             command: [sh, -c, '{SERVE}'], stop_signal: SIGKILL, ports: ['{port}:80'], volumes: [data:/data] }} }}"
        );
        fs::create_dir(site.path(&name)).unwrap();
        fs::write(site.path(&name).join("compose.yaml"), file).unwrap();
        site.run(&format!("{name}/compose.yaml --drill off")).json();
        until_protected();
        if board_number(&site.boards[active].ps()[usize::from(number)]["active"]) != active {
            site.boards[0].json(&["failover", &name, "--to", &format!("pi-{active}")]);
        }
    }
    until_protected();
    Some((site, active))
}

fn master(site: &Site) -> usize {
    board_number(&site.boards[0].status().unwrap()["master"]["name"])
}

/// Returns the seconds, and whether the volume has kept its page. The board that dies is not the leader of the managers.
fn swarm() -> Option<(f64, bool)> {
    let site = Site::new("tar")?;
    site.push_tools("");
    site.shell("tar -C tools/bundle/rootfs -cf web.tar .");
    let engines = (0..3).map(|host| Docker::start(&site.lan, host));
    let engines: Vec<Docker> = engines.collect::<Option<_>>()?;
    let run = |host: usize, line: &str| engines[host].run(&Vec::from_iter(line.split(' ')));
    // Swarm adds up to 0.5 s to this period, or takes that much off. So a shorter one gives false alarms.
    run(0, &format!("swarm init --advertise-addr {} --dispatcher-heartbeat 1s", address(0)));
    let token = run(0, "swarm join-token -q manager");
    for host in 0..3 {
        run(host, &format!("import {} web", site.path("web.tar").display()));
        if host > 0 {
            run(host, &format!("swarm join --token {} {}", token.trim(), address(0)));
        }
    }
    let leader = run(0, "node inspect self -f {{.ID}}");
    let create = format!(
        "service create -d --no-resolve-image --restart-delay 0s --constraint node.id!={} \
         -p mode=host,published={FIRST_PORT},target=80 --mount source=data,target=/data web sh -c",
        leader.trim()
    );
    engines[0].run(&Vec::from_iter(create.split_whitespace().chain([SERVE])));
    let on = |host: usize| format!("{}:{FIRST_PORT}", address(host));
    let (_, before) = until_all_answer(&site.lan, &[vec![on(1), on(2)]]);
    // Each node learns the period with its next heartbeat.
    sleep(Duration::from_secs(7));
    let active = if run(1, "ps -q").is_empty() { 2 } else { 1 };
    let mut is_kept = false;
    let seconds =
        time_after_crash(&site, active, &[vec![on(3 - active)]], |it| is_kept = it == before);
    Some((seconds, is_kept))
}

/// `check` gets the pages of the services after the takeover.
fn time_after_crash(
    site: &Site,
    host: usize,
    services: &[Addresses],
    check: impl FnOnce(Vec<String>),
) -> f64 {
    assert!(site.lan.plug(host, false));
    let unplugged = Instant::now();
    site.lan.kill_all(host);
    let (answered, pages) = until_all_answer(&site.lan, services);
    check(pages);
    (answered - unplugged).as_secs_f64()
}

/// Returns the time of the last service's first answer, and all pages. No request waits for an earlier one.
fn until_all_answer(lan: &Lan, services: &[Addresses]) -> (Instant, Vec<String>) {
    let answers: Vec<OnceLock<(Instant, String)>> =
        services.iter().map(|_| OnceLock::new()).collect();
    let (began, waits) = (Instant::now(), |it: &OnceLock<_>| it.get().is_none());
    let ask_all = || {
        lan.go_to(PHONE);
        scope(|scope| {
            while answers.iter().any(waits) {
                assert!(began.elapsed() < TIMEOUT, "a service does not answer");
                for (addresses, answer) in services.iter().zip(&answers).filter(|it| waits(it.1)) {
                    for address in addresses {
                        scope
                            .spawn(|| page(address).map(|page| answer.set((Instant::now(), page))));
                        sleep(STEP);
                    }
                }
            }
        });
    };
    scope(|scope| drop(scope.spawn(ask_all)));
    let (times, pages): (Vec<_>, _) = answers.into_iter().filter_map(OnceLock::into_inner).unzip();
    (times.into_iter().max().unwrap(), pages)
}

fn page(address: &str) -> io::Result<String> {
    let timeout = Duration::from_secs(1);
    let stream = TcpStream::connect_timeout(&address.parse().unwrap(), timeout)?;
    let answer = round_trip(stream, "GET /id HTTP/1.0\r\n\r\n", timeout)?;
    let found = answer.split_once("\r\n\r\n").filter(|(head, _)| head.contains(" 200 "));
    Ok(found.ok_or(io::ErrorKind::InvalidData)?.1.to_owned())
}
