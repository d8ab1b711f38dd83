//! Traefik, two applications and PostgreSQL in four compose files, on three boards behind two NATs. Each board dies in turn.
//!
//! A fourth board, the hub, has a public address. The hub lets the other boards find each other, and runs no service.
//! `--nocapture` shows the measured times.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_lab::{Board, Host, Lab, Link, Nat, Site, until};
use hedgerow_testkit::{get, skip};
use serde_json::Value;

use crate::harness::database::find_postgres;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/proxy");
const TIMEOUT: Duration = Duration::from_secs(180);
const APPLICATIONS: [&str; 2] = ["blog", "shop"];
/// What the database holds.
const WORD: &str = "hawthorn";
const UP: [&str; 2] = ["--preset", "sd"];

#[test]
fn requests_through_traefik_reach_a_database_after_the_death_of_each_board() {
    let Some(programs) = Programs::find() else { return };
    let Some(lab) = Lab::or_skip() else { return };
    let site = |nat| lab.site(nat, Link::WAN).unwrap();
    let (house, barn) = (site(Nat::PortRestricted), site(Nat::PortChanging));
    let program = Path::new(env!("CARGO_BIN_EXE_hedgerow"));
    let hub = Board::found(program, site(Nat::Public).host("hub").unwrap(), &UP).unwrap();
    let invite = |(site, name): (&Site, &str)| {
        let host = site.host(name).unwrap();
        mount_cgroups(&host);
        hub.invite(host, &UP).unwrap()
    };
    let mut boards = [(&house, "attic"), (&house, "cellar"), (&barn, "barn")].map(invite);
    wait(&hub, "all boards are up", || hub.sees_up(4));
    programs.run(&lab, &hub, &["postgres", "proxy", "blog", "shop"]);

    let phones = [house.host("phone").unwrap(), barn.host("tablet").unwrap()];
    let routes = [0, 0, 1].map(|site| &phones[site]);
    let routes: Vec<Route> =
        routes.iter().zip(&boards).map(|(it, to)| Route(it, to.host.address())).collect();
    for application in APPLICATIONS {
        wait(&hub, application, || routes[0].reads(application));
    }
    an_outsider_is_refused(&hub, &routes[0]);
    the_standby_gets_the_database(&hub);
    for dead in 0..boards.len() {
        let route = &routes[(dead + 1) % routes.len()];
        wait(&hub, "all services are protected", || is_protected(&hub));
        boards.iter().for_each(only_the_proxy_is_open);
        kill_board(&mut boards[dead], &hub, route);
        mount_cgroups(&boards[dead].host);
        boards[dead].up(&UP).unwrap();
        wait(&hub, "the board serves again", || routes[dead].reads("shop"));
    }
}

/// The programs of this computer that the containers run.
pub(crate) struct Programs {
    traefik: PathBuf,
    /// The folder with the programs of PostgreSQL.
    postgres: PathBuf,
}

impl Programs {
    /// Skips the test if a program is missing.
    pub(crate) fn find() -> Option<Self> {
        let find = |name: &str| {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let found = std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.exists());
            found.or_else(|| {
                skip(&format!("{name} is not installed"));
                None
            })
        };
        ["runc", "umoci", "busybox"].into_iter().try_for_each(|name| find(name).map(drop))?;
        Some(Self { traefik: find("traefik")?, postgres: find_postgres()? })
    }

    /// Runs these compose files on other boards than the hub.
    pub(crate) fn run(&self, lab: &Lab, hub: &Board, files: &[&str]) {
        let mut image = Command::new(format!("{HERE}/../containers/image.sh"));
        assert!(image.arg(lab.folder().join("image")).arg("").output().unwrap().status.success());
        let loader = ["/lib64", "/sbin"].into_iter().find(|it| Path::new(it).exists()).unwrap();
        let run = |name: &str| {
            let mut run = hub.command(&["run", &format!("{HERE}/{name}.yaml")]);
            run.args(["--constraint", "node.hostname != hub"]);
            let scripts = ["read", "start-postgres"].map(|it| format!("{HERE}/{it}"));
            for path in
                ["/usr", "/lib", loader, self.traefik.to_str().unwrap(), &scripts[0], &scripts[1]]
            {
                run.args(["--local", path]);
            }
            run.env("IMAGE", lab.folder().join("image/image"))
                .env("HERE", HERE)
                .env("LOADER", loader);
            let outcome =
                run.env("TRAEFIK", &self.traefik).env("POSTGRES", &self.postgres).output();
            let outcome = outcome.unwrap();
            assert!(
                outcome.status.success(),
                "{name}: {}",
                String::from_utf8_lossy(&outcome.stderr)
            );
        };
        thread::scope(|scope| {
            for name in files {
                scope.spawn(move || run(name));
            }
        });
    }
}

/// A client, and the address of the board in its LAN to which the client sends requests.
struct Route<'a>(&'a Host, Ipv4Addr);

impl Route<'_> {
    /// The page that an application returns when it queries the database with this name or address.
    fn page(&self, application: &str, database: &str) -> String {
        let mut page = String::new();
        let _failed = self.0.within(|| {
            let mut stream = TcpStream::connect((self.1, 80))?;
            stream.set_read_timeout(Some(Duration::from_secs(20)))?;
            let request =
                format!("GET /cgi-bin/read?{database} HTTP/1.0\r\nHost: {application}\r\n\r\n");
            stream.write_all(request.as_bytes())?;
            Ok(stream.read_to_string(&mut page)?)
        });
        page
    }

    fn reads(&self, application: &str) -> bool {
        self.page(application, "postgres").contains(WORD)
    }
}

fn an_outsider_is_refused(hub: &Board, route: &Route<'_>) {
    let page = route.page("shop", "postgres");
    let address = page.split_whitespace().find(|it| it.parse::<Ipv4Addr>().is_ok()).expect(&page);
    assert!(route.page("shop", address).contains(WORD));
    for database in ["postgres", address] {
        wait(hub, &format!("the outsider is refused at {database}"), || {
            let page = route.page("outsider", database);
            assert!(!page.contains(WORD), "{page}");
            page.contains("refused")
        });
    }
}

fn the_standby_gets_the_database(hub: &Board) {
    wait(hub, "all services are protected", || is_protected(hub));
    hub.json(&["checkpoint", "postgres"]).unwrap();
    wait(hub, "the standby has the checkpoint", || {
        let states = hub.json(&["states", "postgres"]).unwrap();
        let newest = |key: &str, value: Value| {
            let all = states["states"].as_array().unwrap().iter().filter(|it| it[key] == value);
            all.filter_map(|it| it["state"].as_str()?.split_once('.')?.1.parse::<u64>().ok()).max()
        };
        newest("pinned", true.into()).is_some_and(|it| newest("role", "standby".into()) >= Some(it))
    });
}

/// Each port that the LAN can reach belongs to the proxy, to the mesh or to mDNS.
fn only_the_proxy_is_open(board: &Board) {
    let resolved = board.json(&["resolve", "proxy"]).unwrap();
    let own = resolved["endpoints"].as_object().unwrap().values();
    let own = own.map(|it| it.as_str().unwrap().parse::<SocketAddr>().unwrap().port());
    let allowed: Vec<u16> = own.chain([80, 4711, 5353]).collect();
    let table = board.host.command("ss").arg("-Hlntup").output().unwrap().stdout;
    let table = String::from_utf8(table).unwrap();
    let mut open = Vec::new();
    for line in table.lines() {
        let (address, port) = line.split_whitespace().nth(4).unwrap().rsplit_once(':').unwrap();
        // mDNS also sends from a port on each address.
        let is_open = match line.starts_with("tcp") {
            true => !address.starts_with("127.") && address != "[::1]",
            false => ["*", "0.0.0.0", "[::]"].contains(&address),
        };
        if is_open {
            open.push(port.parse::<u16>().unwrap());
        }
    }
    assert!(open.contains(&80) && open.iter().all(|it| allowed.contains(it)), "{table}");
}

/// Cuts the power of a board, and prints when its services run elsewhere and when requests work again.
fn kill_board(board: &mut Board, hub: &Board, route: &Route<'_>) {
    let name = board.name().to_owned();
    let mut lost = services(hub);
    lost.retain(|it| it["active"] == *name);
    let usual = until("a request", TIMEOUT, || route.reads("shop")).unwrap();
    let death = Instant::now();
    board.power_off().unwrap();
    let mut times = Vec::new();
    thread::scope(|scope| {
        let polls = APPLICATIONS.map(|it| scope.spawn(move || works_again(it, death, hub, route)));
        wait(hub, "the takeovers", || {
            for it in
                services(hub).iter().filter(|it| it["active"] != *name && it["state"] == "running")
            {
                if let Some(index) = lost.iter().position(|lost| lost["instance"] == it["instance"])
                {
                    let instance = lost.remove(index)["instance"].as_str().unwrap().to_owned();
                    times.push(format!("{instance} runs after {:.1?}", death.elapsed()));
                }
            }
            lost.is_empty()
        });
        times.extend(polls.map(|it| it.join().unwrap()));
    });
    println!("{name} dies: {}. A request took {usual:.1?} before", times.join(", "));
}

/// Polls an application until it reads the database. Returns a text with the elapsed time and Traefik's last error.
fn works_again(application: &str, death: Instant, hub: &Board, route: &Route<'_>) -> String {
    let mut error = String::new();
    wait(hub, application, || {
        let page = route.page(application, "postgres");
        if let Some(status) = page.split(' ').nth(1).filter(|it| *it != "200") {
            error = format!(" ({status} until {:.1?})", death.elapsed());
        }
        page.contains(WORD)
    });
    format!("{application} answers after {:.1?}{error}", death.elapsed())
}

fn mesh_status(hub: &Board) -> Value {
    serde_json::from_str(&get(&hub.home(), "/v1/status").unwrap_or_default()).unwrap_or_default()
}

fn services(hub: &Board) -> Vec<Value> {
    mesh_status(hub)["workloads"].as_array().cloned().unwrap_or_default()
}

fn is_protected(hub: &Board) -> bool {
    let is_ready =
        |it: &&Value| it["state"] == "running" && it["ready"] == true && it["fill"].is_null();
    let status = mesh_status(hub);
    status["up"] == 4
        && status["master"]["voters_up"].as_u64() >= Some(3)
        && services(hub).iter().filter(is_ready).count() == 4
}

/// A host of `hedgerow_lab` has no control groups, but runc needs them.
pub(crate) fn mount_cgroups(host: &Host) {
    let mount =
        host.command("mount").args(["-n", "-t", "cgroup2", "none", "/sys/fs/cgroup"]).status();
    assert!(mount.unwrap().success());
}

#[track_caller]
fn wait(hub: &Board, what: &str, condition: impl FnMut() -> bool) {
    if until(what, TIMEOUT, condition).is_err() {
        let logs = ["proxy", "postgres", "shop"]
            .map(|it| hub.command(&["logs", it]).output().unwrap().stdout);
        panic!("{what}: {:#?}\n{}", services(hub), String::from_utf8_lossy(&logs.concat()));
    }
}
