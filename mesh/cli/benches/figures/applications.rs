//! The outages of six real applications when a weak board loses power, after earlier crashes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Mutex;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::{
    Hardware, Lan, Speed, Unflushed, WeakMesh, board_number, finish_within, has_programs, temp_dir,
    until_formed, until_within,
};
use serde_json::Value;

use crate::harness::database::{SLOW, find_postgres};
use crate::harness::program::HEDGEROW;

/// The name of each application, its port, and a text that only a successful answer has.
const APPLICATIONS: [(&str, u16, &str); 6] = [
    ("postgres", 5432, "INSERT 0 1"),
    ("sqlite", 7001, "committed"),
    ("etcd", 2379, " 200 OK"),
    ("prometheus", 9090, " 200 OK"),
    ("caddy", 8080, " 200 OK"),
    ("registry", 5000, " 200 OK"),
];
const PROGRAMS: [&str; 9] = [
    "runc",
    "nft",
    "umoci",
    "busybox",
    "sqlite3",
    "etcd",
    "prometheus",
    "caddy",
    "docker-registry",
];
const CLIENT_HOST: usize = 3;
const ROUNDS: usize = 2;
/// The time in which `auto` reaches its shortest lease.
const SETTLE: Duration = Duration::from_secs(65);
/// A board that has failed three times gets work again after twelve minutes.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(900);
/// The time between two requests to one application.
const STEP: Duration = Duration::from_millis(200);
const BEFORE_CUT: Duration = Duration::from_secs(5);
const AFTER_CUT: Duration = Duration::from_secs(25);

pub(crate) fn three_boards() {
    (0..ROUNDS).try_for_each(|_| measure(3));
}

pub(crate) fn two_boards_and_a_witness() {
    (0..ROUNDS).try_for_each(|_| measure(2));
}

/// The first `workers` of three boards run services. Each round has a new mesh, because a board that fails again waits
/// longer for work.
fn measure(workers: usize) -> Option<()> {
    let mut mesh = start(workers)?;
    for board in 1..workers {
        mesh.cut_power(&[board], Unflushed::Lost);
        until_within("its services have moved", SLOW, || count_running(&mesh, board) == 0);
        mesh.boot(board);
        until_protected(&mesh);
    }

    let share = APPLICATIONS.len() / workers;
    until_within("the services have spread out", SPREAD_TIME_MAX, || {
        sleep(Duration::from_secs(1));
        (0..workers).all(|board| count_running(&mesh, board) == share)
    });
    until_protected(&mesh);

    // Only the set-up has had fast cards.
    for board in 0..3 {
        mesh.shell(board, "sync -f .");
        mesh.card(board).set_speed(Hardware::default().card_speed);
    }
    sleep(SETTLE);
    report_power_cut(&mut mesh);
    Some(())
}

fn start(workers: usize) -> Option<WeakMesh> {
    let hardware =
        Hardware { card_speed: Speed::UNLIMITED, memory_bytes: 2 << 30, ..Hardware::default() };
    let mut mesh = WeakMesh::new(HEDGEROW, &[hardware; 3])?;
    mesh.environment = &[("HEDGEROW_PRESET", "auto")];
    has_programs(&PROGRAMS).then_some(())?;

    let projects = temp_dir();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/figures/applications.sh");
    let prepared = Command::new(script).arg(find_postgres()?).current_dir(&projects).output();
    assert!(prepared.as_ref().is_ok_and(|it| it.status.success()), "{prepared:?}");

    for board in 0..3 {
        if board < workers {
            mesh.boards[board].init_or_join(mesh.boards[..board].first());
        } else {
            mesh.boards[board].json(&["join", "--witness", &mesh.boards[0].ticket()]);
        }
        mesh.up(board);
    }
    until_formed(&mesh.boards);

    for (name, ..) in APPLICATIONS {
        let mut run = mesh.boards[0].command(&["-o", "json", "run"]);
        run.arg(projects.path().join(name));
        finish_within(run, "", SLOW).json();
    }
    until_protected(&mesh);
    Some(mesh)
}

/// Cuts the power of the board of PostgreSQL, which starts slowest. Prints the longest time between two answers of each
/// application, also of those that lose only their standby.
fn report_power_cut(mesh: &mut WeakMesh) {
    let rows = APPLICATIONS.map(|(name, ..)| mesh.boards[0].instance(name));
    let dead = board_number(&rows[0]["active"]);
    let is_master = mesh.boards[0].status().unwrap()["master"]["name"] == rows[0]["active"];
    let moves = |row: &Value| board_number(&row["active"]) == dead;
    let survivor = |row: &Value| board_number(&row[if moves(row) { "standby" } else { "active" }]);

    let why = mesh.boards[dead].text(&["why", "postgres"]).prose();
    why.split(" - ").filter(|it| it.starts_with("its leases")).for_each(|it| eprintln!("{it}"));

    // New threads inherit the network of this one.
    let answers = scope(|scope| {
        let with_clients = scope.spawn(|| {
            mesh.lan.go_to(CLIENT_HOST);
            let clients = APPLICATIONS.into_iter().zip(&rows).map(|(application, row)| {
                let board = survivor(row);
                std::thread::spawn(move || ask_repeatedly(application, board))
            });
            Vec::from_iter(clients)
        });
        with_clients.join().unwrap()
    });
    sleep(BEFORE_CUT);
    let cut = Instant::now();
    mesh.cut_power(&[dead], Unflushed::Lost);

    let outages = answers.into_iter().zip(&rows).map(|(client, row)| {
        let mut times = client.join().unwrap();
        assert!(times.first().is_some_and(|it| *it < cut), "no answer before the cut: {row}");
        times.push(Instant::now());
        let gaps = times.windows(2).map(|it| it[1] - it[0].max(cut));
        let role = if moves(row) { " (moved)" } else { "" };
        format!("{}{role} {:.1?}", row["instance"].as_str().unwrap(), gaps.max().unwrap())
    });
    println!("the master dies too: {is_master}; {}", Vec::from_iter(outages).join(", "));
}

/// Returns the times of the successful answers. No request waits for an earlier one.
fn ask_repeatedly((name, port, success): (&str, u16, &str), board: usize) -> Vec<Instant> {
    let address = format!("{}:{port}", Lan::address(board)).parse().unwrap();
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&address, STEP * 2).ok()?;
        stream.set_read_timeout(Some(STEP * 15)).ok()?;
        stream.write_all(&request(name)).ok()?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).ok()?;
        String::from_utf8_lossy(&answer).contains(success).then_some(())
    };

    let (began, times) = (Instant::now(), Mutex::new(Vec::new()));
    scope(|scope| {
        while began.elapsed() < BEFORE_CUT + AFTER_CUT {
            scope.spawn(|| ask().map(|()| times.lock().unwrap().push(Instant::now())));
            sleep(STEP);
        }
    });
    times.into_inner().unwrap()
}

/// A request after which the application closes the connection. The three databases commit a write.
fn request(name: &str) -> Vec<u8> {
    let sql = "CREATE TABLE IF NOT EXISTS t (v int); INSERT INTO t VALUES (1);";
    let get = |path: &str| format!("GET {path} HTTP/1.0\r\n\r\n").into_bytes();
    match name {
        "postgres" => {
            let message = |kind: &str, body: &str| {
                let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
                [kind.as_bytes(), &length, body.as_bytes()].concat()
            };
            let startup = message("", "\0\x03\0\0user\0postgres\0\0");
            [startup, message("Q", &format!("{sql}\0")), message("X", "")].concat()
        }
        "sqlite" => format!("{sql} SELECT 'committed';\n.quit\n").into_bytes(),
        "etcd" => {
            let body = r#"{"key": "YQ==", "value": "YQ=="}"#;
            let length = body.len();
            format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}").into()
        }
        "prometheus" => get("/-/ready"),
        "registry" => get("/v2/"),
        _ => get("/"),
    }
}

fn count_running(mesh: &WeakMesh, board: usize) -> usize {
    let (rows, name) = (mesh.boards[0].ps(), format!("pi-{board}"));
    rows.as_array().unwrap().iter().filter(|row| row["active"] == name).count()
}

fn until_protected(mesh: &WeakMesh) {
    let is_protected = |row: &Value| {
        let is_ready = row["state"] == "running" && row["ready"] == true;
        is_ready && row["fsync"] == "protected" && row["fill"].is_null()
    };
    until_within("all services are protected", SLOW, || {
        sleep(Duration::from_secs(1));
        mesh.boards[0].ps().as_array().unwrap().iter().all(is_protected)
    });
}
