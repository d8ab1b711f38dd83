//! A sudden load peak (a flash crowd) wakes sleeping boards. Runs `examples/experiment/crowd.experiment` on eight
//! boards in network namespaces.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hedgerow_testkit::{Board, Lan, finish_within, temp_dir, until};
use serde_json::Value;

use crate::harness::program::HEDGEROW;
use crate::harness::results::{Row, rows};

const BOARDS: usize = 8;
/// The first boards vote, and never sleep.
const AWAKE: usize = 3;
/// The time from the start of the hook `on` until the agent resumes.
const WAKE_SECONDS: u32 = 5;
/// The goal: the p95 latency returns to its target within this time plus `WAKE_SECONDS`.
const AIM_SECONDS: u32 = 30;

pub(crate) fn flash() {
    let Some(lan) = Lan::new(BOARDS) else { return };
    let agents = temp_dir();
    let boards = mesh(&lan, agents.path());
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/experiment");
    boards[0].json(&["run", examples.join("capped.toml").to_str().unwrap()]);
    for name in (AWAKE..BOARDS).map(|host| format!("pi-{host}")) {
        boards[0].json(&["power", &name, "sleep"]);
    }

    let results = Path::new(env!("CARGO_TARGET_TMPDIR")).join("crowd");
    let _ = fs::remove_dir_all(&results);
    let mut command = boards[0].command(&["experiment", "-o", "json", "--to"]);
    command.arg(&results).arg(examples.join("crowd.experiment"));
    let summary = finish_within(command, "", Duration::from_secs(300)).json();
    report(&results, &summary);
    println!("The plots are in {}", results.join("report.html").display());
}

/// The hook `suspend` stops the agent, and the hook `on` continues it.
fn mesh(lan: &Lan, agents: &Path) -> Vec<Board> {
    let switch = |host| {
        let on = format!("sleep {WAKE_SECONDS}; kill -CONT $(cat {}/{host})", agents.display());
        format!("[power.of.pi-{host}]\non = '{on}'\n")
    };
    let mut boards: Vec<Board> = Vec::new();
    for host in 0..BOARDS {
        let mut board = Board::new(HEDGEROW);
        board.init_or_join(boards.first());
        let settings = match host {
            ..AWAKE => (AWAKE..BOARDS).map(switch).collect(),
            _ => "[power]\nsuspend = 'kill -STOP $PPID'\n".to_owned(),
        };
        fs::write(board.home.join("hedgerow.toml"), settings).unwrap();
        lan.up(&mut board, host, &format!("pi-{host}"), "sd");
        let agent = board.daemon.as_ref().unwrap().id();
        fs::write(agents.join(host.to_string()), agent.to_string()).unwrap();
        boards.push(board);
        until("the boards have met", || {
            let status = boards[0].status().unwrap();
            status["up"] == host + 1 && (host < 2 || status["master"]["voters_up"] == 3)
        });
    }
    boards
}

fn report(results: &Path, summary: &Value) {
    let table = |name| rows(&results.join(name));
    let number = |row: &Row, column: &str| row[column].parse::<f64>().ok();
    let second = |row: &Row| number(row, "second").unwrap();
    let begun = second(table("events.csv").iter().find(|it| it["text"].contains("ramp")).unwrap());
    let is_late = |row: &&Row| number(row, "p95_ms") > summary["target_ms"].as_f64();
    let requests = table("requests.csv");
    let recovered = requests.iter().rfind(is_late).map_or(begun, |it| second(it) + 1.0);
    let when = match recovered + 1.0 < summary["seconds"].as_f64().unwrap() {
        true => format!("{:.0} s", recovered - begun),
        false => "never".to_owned(),
    };
    let instances = table("services.csv").pop().unwrap().remove("instances").unwrap();
    let (failed, due) = (&summary["clients"][0]["failed"], &summary["clients"][0]["due"]);
    // All boards see the processors of this computer.
    let cpu = Vec::from_iter(table("boards.csv").iter().filter_map(|it| number(it, "cpu")));
    let busy = 100.0 * cpu.iter().sum::<f64>() / cpu.len() as f64;
    println!(
        "crowd: {when} (aim: {AIM_SECONDS} s, and {WAKE_SECONDS} s to wake), with {instances} instances; \
         {failed} of {due} requests fail; the computer is {busy:.0} % busy"
    );
}
