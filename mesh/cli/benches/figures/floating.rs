//! Measures how fast a floating address moves, and for how long two boards have the address, with Hedgerow and with
//! keepalived on the same LAN. keepalived moves only the address: the service must run on all boards, and its state is
//! not copied.

use std::fs;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{Board, Lan, Running, TempDir, skip, temp_dir, until};

use crate::harness::floating::{
    OTHER, PHONE, PUT, STORE, active, boards, has_ip, ps_row, responds, run,
};
use crate::harness::program::hedgerow;

const ADDRESS: &str = "192.0.2.50";
const RUNS: usize = 3;
/// The fastest setting of keepalived.
pub(crate) const FASTEST: &str = "advert_int 0.01";
/// An unplugged board is plugged in again after this time.
const OUTAGE: Duration = Duration::from_secs(6);

/// What happens to the board that has the address.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// All processes of the board are killed. The kernel keeps running.
    Killed,
    /// The board's cable is unplugged, and plugged in again later.
    Unplugged,
}

/// Three boards with keepalived, each with the service.
fn keepalived(lan: &Lan, dir: &TempDir, settings: &str) -> Vec<[Running; 2]> {
    let start = |number: usize| {
        let home = dir.path().join(number.to_string());
        fs::create_dir_all(&home).unwrap();
        let config = home.join("keepalived.conf");
        // All other settings are the defaults.
        let text = format!(
            "global_defs {{\n vrrp_version 3\n}}\nvrrp_instance store {{\n interface cable\n \
             virtual_router_id 51\n priority {}\n {settings}\n virtual_ipaddress {{\n {ADDRESS}/24\n }}\n}}\n",
            100 - number
        );
        fs::write(&config, text).unwrap();
        let files = |name: &str| home.join(name).display().to_string();
        let (config, pid, vrrp) = (files("keepalived.conf"), files("pid"), files("vrrp"));
        let mover = ["keepalived", "-n", "-P", "-f", &config, "-p", &pid, "-r", &vrrp, "-l"];
        let program = hedgerow().get_program().to_str().unwrap().to_owned();
        let data = files("data");
        let store = [&*program, "kv", "--data", &data, "--port", "28404", "--listen", "0.0.0.0"];
        [&mover[..], &store].map(|args| Running(lan.spawn(number, args)))
    };
    (0..3).map(start).collect()
}

/// Injects the fault on the board `holder`. Returns the seconds without a response, and the seconds in which two boards
/// had the address.
fn measure(lan: &Lan, dir: &TempDir, holder: usize, fault: Fault) -> (f64, f64) {
    until("the phone gets an answer", || responds(lan, ADDRESS, PUT));
    let script = dir.path().join("watch.py");
    fs::write(&script, include_str!("../../tests/system/floating/watch.py")).unwrap();
    let watch = |host: usize, what: &[&str]| {
        let mut watch = lan.enter(host);
        watch.args(["python3", script.to_str().unwrap()]).args(what);
        watch.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    };
    // The second watcher runs on another host, because the ARP replies to it would tell the phone who has the address.
    let watches =
        [watch(PHONE, &["answers", ADDRESS, "28404", "/k/x"]), watch(OTHER, &["owners", ADDRESS])];
    sleep(Duration::from_secs(1));
    match fault {
        Fault::Killed => lan.kill_all(holder),
        Fault::Unplugged => assert!(lan.plug(holder, false)),
    }
    sleep(OUTAGE);
    assert!(lan.plug(holder, true));
    sleep(OUTAGE);
    // `wait_with_output` closes the standard input, which stops the watcher.
    let [downtime, overlap] = watches.map(|watch| {
        let report = String::from_utf8(watch.wait_with_output().unwrap().stdout).unwrap();
        report.trim().parse().unwrap()
    });
    (downtime, overlap)
}

/// Like [`measure`], on new boards with keepalived and these settings.
pub(crate) fn measure_keepalived(settings: &str, fault: Fault) -> Option<(f64, f64)> {
    let (lan, dir) = (Lan::new(5)?, temp_dir());
    if !lan.output(PHONE, "PATH=$PATH:/usr/sbin command -v keepalived").status.success() {
        skip("keepalived is not installed");
        return None;
    }
    let _boards = keepalived(&lan, &dir, settings);
    until("a board has the address", || has_ip(&lan, 0, ADDRESS));
    // keepalived copies no state, so write the key on every board.
    for board in ["192.0.2.1", "192.0.2.2", "192.0.2.3"] {
        until("the service runs", || responds(&lan, board, PUT));
    }
    Some(measure(&lan, &dir, 0, fault))
}

pub(crate) fn versus_keepalived() {
    let systems = [
        ("hedgerow, preset lan", None),
        ("keepalived, default", Some("")),
        ("keepalived, fastest", Some(FASTEST)),
    ];
    for (fault, name) in [(Fault::Killed, "killed"), (Fault::Unplugged, "unplugged")] {
        for (system, settings) in systems {
            let one = |_| {
                if let Some(settings) = settings {
                    return measure_keepalived(settings, fault);
                }
                let dir = temp_dir();
                let (lan, boards): (Lan, Vec<Board>) = boards("lan")?;
                run(&boards[0], STORE);
                until("it is protected", || ps_row(&boards[0])["ready"] == true);
                Some(measure(&lan, &dir, active(&boards[0]), fault))
            };
            let Some(mut all) = (0..RUNS).map(one).collect::<Option<Vec<_>>>() else { return };
            all.sort_by(|one, other| one.0.total_cmp(&other.0));
            let overlap = all.iter().map(|(_, overlap)| *overlap).fold(0.0, f64::max);
            let downtime = all[RUNS / 2].0;
            println!(
                "{name}: {system}: {downtime:.2} s without an answer, {overlap:.2} s with two owners"
            );
        }
    }
}
