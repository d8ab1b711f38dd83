//! Telemetry and `stats`: the metrics match those of the kernel, and remain after an agent restarts or a board dies.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, get, temp_dir, until};
use serde_json::Value;

use crate::harness::boards::shut_down;
use crate::harness::loopback::{mesh_of, own_network, save_image_with};
use crate::harness::program::{HEDGEROW, assert_fits_screen, file};
use crate::update::{RELEASE_0_3, released};

/// A script that holds 200 MiB, and uses the CPU half of the time.
const LOAD: &str = "busybox dd if=/dev/zero bs=200M count=1 | busybox sleep 1000 & \
                    while :; do :; done & \
                    while :; do kill -STOP $!; busybox usleep 50000; kill -CONT $!; busybox usleep 50000; done";

fn ask(board: &Board, path: &str) -> Value {
    serde_json::from_str(&get(&board.home, &format!("/v1/telemetry{path}")).unwrap()).unwrap()
}

fn board_in(all: &Value, name: &str) -> Value {
    all["boards"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap().clone()
}

fn has_points(history: &Value, metric: &str) -> bool {
    history["series"][metric].as_array().is_some_and(|all| all.iter().any(Value::is_number))
}

/// The CPU seconds of the shells whose script ends with this mark, and of the programs for which they have waited.
fn cpu_seconds(mark: &str) -> f64 {
    let ticks = fs::read_dir("/proc").unwrap().flatten().filter_map(|it| {
        let command = fs::read_to_string(it.path().join("cmdline")).ok()?;
        command.ends_with(&format!("{mark}\0")).then_some(())?;
        let stat = fs::read_to_string(it.path().join("stat")).ok()?;
        let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
        Some(fields.map(|it| it.parse::<f64>().unwrap()).sum::<f64>())
    });
    ticks.sum::<f64>() / 100.0
}

/// A new sample of a board, and what the kernel has counted before and after it.
struct Reading {
    sample: Value,
    before: (Instant, [f64; 2]),
    after: (Instant, [f64; 2]),
}

impl Reading {
    /// None if the board has answered with an older sample.
    fn at(board: &Board, marks: &[String; 2]) -> Option<Self> {
        sleep(Duration::from_millis(2500));
        let count = || marks.each_ref().map(|mark| cpu_seconds(mark));
        let (began, before, asked) = (Instant::now(), count(), Instant::now());
        let sample = ask(board, "")["boards"][0].clone();
        let is_new = u128::from(sample["age_ms"].as_u64()?) <= asked.elapsed().as_millis();
        let (after, ended) = (count(), Instant::now());
        is_new.then_some(Self { sample, before: (began, before), after: (ended, after) })
    }

    /// The lower and the upper bound of the cores that a load has used between two samples. On an idle computer, the
    /// bounds hardly differ.
    fn cores_since(&self, first: &Self, load: usize) -> [f64; 2] {
        let (shortest, longest) = (self.before.0 - first.after.0, self.after.0 - first.before.0);
        [
            (self.before.1[load] - first.after.1[load]) / longest.as_secs_f64(),
            (self.after.1[load] - first.before.1[load]) / shortest.as_secs_f64(),
        ]
    }
}

#[test]
fn half_a_core_and_200_mib_are_shown_for_a_process_and_for_a_container() {
    let Some(_network) = own_network() else { return };
    let board = mesh_of(1).remove(0);
    let folder = board.home.parent().unwrap();
    let marks = ["process", "container"].map(|kind| format!("# {kind} {}", folder.display()));
    let service = format!("name = 'plain'\ncommand = ['sh', '-c', '{LOAD} {}']", marks[0]);
    board.json(&["run", &file(&board, &service)]);
    save_image_with(folder, &folder.join("app.tar"), &format!("{LOAD} {}", marks[1]));
    let compose = folder.join("compose.yaml");
    let idle = "idle: { image: ./app.tar, command: [busybox, sleep, '1000'] }";
    fs::write(&compose, format!("name: shop\nservices: {{ app: {{ image: ./app.tar }}, {idle} }}"))
        .unwrap();
    board.json(&["run", compose.to_str().unwrap()]);

    let shown = |sample: &Value, metric: &str| {
        let all = &sample["instances"];
        let parts = [
            &all["plain"],
            &all["shop"]["containers"]["app"],
            &all["shop"],
            &all["shop"]["containers"]["idle"],
        ];
        parts.map(|it| it["values"][metric].as_f64().unwrap_or(f64::NAN))
    };
    let mib = |sample: &Value| shown(sample, "memory").map(|bytes| bytes / f64::from(1 << 20));
    until("the memory is filled", || {
        mib(&ask(&board, "")["boards"][0])[..2].iter().all(|it| *it > 180.0)
    });
    let mut readings = [None, None];
    // If the two readings were ten seconds apart, the board would take a sample of its own between them.
    until("two samples follow each other", || {
        readings = [readings[1].take(), Reading::at(&board, &marks)];
        matches!(&readings, [Some(first), Some(last)] if (last.after.0 - first.before.0).as_secs() < 10)
    });
    let [first, last] = readings.map(Option::unwrap);
    let counted = [0, 1].map(|load| last.cores_since(&first, load));
    let (cores, mib) = (shown(&last.sample, "cpu"), mib(&last.sample));
    println!("the kernel counts {counted:.3?} cores; shown are {cores:.3?} and {mib:.1?} MiB");
    for (at, [least, most]) in [counted[0], counted[1], counted[1]].into_iter().enumerate() {
        // The kernel reports CPU time in ticks. The rounding matters if a process gets little time on a busy computer.
        let margin = (most * 0.1).max(0.025);
        assert!(most > 0.0 && (least - margin..=most + margin).contains(&cores[at]));
        assert!((180.0..=220.0).contains(&mib[at]));
    }
    assert!(cores[3] < 0.01 && mib[3] < 10.0, "each container has its own metrics");

    let table = board.text(&["stats", "--no-stream", "shop/app"]).out;
    assert_fits_screen(&table);
    assert!(
        table.contains("  shop/app ") && !table.contains("idle") && !table.contains("plain"),
        "{table}"
    );
    board.try_json(&["stats", "--no-stream", "shop/none"]).failure(4, "not-found");
    assert!(has_points(&ask(&board, "/history?service=shop&container=app"), "memory"));
    for name in ["plain", "shop"] {
        board.json(&["rm", name]);
    }
}

#[test]
fn the_metrics_of_a_board_outlive_its_restart_and_its_death() {
    let (founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    let mut guest = Board::joined(&founder, "guest");
    let first = board_in(&ask(&founder, ""), "founder");
    assert!(first["values"]["cpu"].is_number() || first["stale"].is_string(), "{first}");
    let (out, home) = (dir.path().display(), guest.home.display());
    let script = format!(
        "for it in \"\" /history?board=guest; do curl -s --unix-socket {home}/api.sock http://board/v1/telemetry$it; done > {out}/new; \
         mv {out}/new {out}/told; sleep 1000"
    );
    founder.until_master();
    let service = format!(
        "name = 'web'\ncommand = ['sh', '-c', '{script}']\nspare = 0\nplace.constraints = ['node.hostname == guest']"
    );
    founder.json(&["run", &file(&founder, &service)]);
    until("the service has asked", || dir.path().join("told").exists());
    assert_eq!(
        fs::read_to_string(dir.path().join("told")).unwrap().matches("not-for-services").count(),
        2
    );

    let client = founder.client();
    until("a client sees the service of the other board", || {
        let all = client.json(&["stats", "--no-stream", "web"]);
        all["services"]["web"]["values"]["cpu"].is_number()
            && board_in(&all, "guest")["instances"]["web"].is_object()
    });
    let mut stream =
        founder.command(&["stats", "-o", "json"]).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(stream.stdout.take().unwrap()).lines().take(2) {
        board_in(&serde_json::from_str(&line.unwrap()).unwrap(), "guest");
    }
    stream.kill().unwrap();
    stream.wait().unwrap();

    // The new agent never sees the service run.
    founder.json(&["stop", "web"]);
    shut_down(&mut guest);
    guest.up("guest");
    for seconds in [600, 3600, 604_800] {
        until("the history is there", || {
            has_points(&ask(&founder, &format!("/history?service=web&seconds={seconds}")), "memory")
        });
    }
    for wrong in
        ["", "?board=none", "?board=guest&service=web", "?board=guest&seconds=0", "?service=A/b"]
    {
        assert_eq!(get(&founder.home, &format!("/v1/telemetry/history{wrong}")), None, "{wrong}");
    }

    until("its values are fresh", || board_in(&ask(&founder, ""), "guest")["stale"].is_null());
    guest.crash();
    until("they are stale", || board_in(&ask(&founder, ""), "guest")["stale"].is_string());
    assert!(board_in(&ask(&founder, ""), "guest")["values"]["memory"].is_number());
    assert_eq!(ask(&founder, "/history?service=web")["silent"][0], "guest");
    let table = founder.text(&["stats", "--boards", "--no-stream"]).out;
    assert_fits_screen(&table);
    assert!(table.contains("STALE"), "{table}");
}

#[test]
fn missing_metrics_of_a_0_3_board_are_explained() {
    let Some(program) = released(RELEASE_0_3) else { return };
    let (founder, mut old) = (Board::founder(HEDGEROW), Board::new(HEDGEROW));
    old.program = program;
    old.join(&founder.ticket());
    old.up("old");
    until("it is up", || founder.peer_state(&old.id()) == Some("up".into()));
    until("the reason is told", || {
        board_in(&ask(&founder, ""), "old")["stale"].as_str().unwrap().contains("release 0.3.0")
    });
    assert_eq!(ask(&founder, "/history?board=old")["silent"][0], "old");
}
