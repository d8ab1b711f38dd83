//! A service with three copies. The benchmarks `follower-large` and `follower-slow` measure it on weak boards.

use std::fs;
use std::time::{Duration, Instant};

use hedgerow_testkit::{
    Board, Lan, Unflushed, board_number, form_mesh, random_bytes, until, until_formed, until_some,
    until_within,
};
use serde_json::Value;

use crate::harness::boards::{copy_operator, shut_down};
use crate::harness::database::{Cluster, Engine, SLOW};
use crate::harness::program::{HEDGEROW, assert_contains, file};
use crate::in_place::flip_bit;
use crate::remedies::{entry, force_the_proposed_recovery};
use crate::update::{RELEASE_0_4, released};

/// The board at the other site.
const OFFICE: usize = 2;
/// Appends a line whenever a test asks for one. The secret must reach the follower, too.
const SERVICE: &str = r#"
name = "a"
command = ["sh", "-c", "while sleep 0.1; do [ -e ask ] || continue; echo $WORD >> state/lines; sync state/lines; rm ask; done"]
state = "state"
env = { WORD = "tulip" }
replicate.copies = 3
"#;

struct Sites {
    lan: Lan,
    boards: Vec<Board>,
}

impl Sites {
    fn new(settings: &str) -> Option<Self> {
        Self::with_service(&format!("{SERVICE}{settings}"))
    }

    fn with_service(service: &str) -> Option<Self> {
        let lan = Lan::new(3)?;
        let boards = form_mesh(HEDGEROW, 3, |board, host| {
            let site = if host == OFFICE { "office" } else { "home" };
            let text = format!("labels.site = '{site}'\nthresholds.copy_age = '4s'\n");
            fs::write(board.home.join("hedgerow.toml"), text).unwrap();
            lan.up(board, host, &format!("pi-{host}"), "sd");
        });
        until_formed(&boards);
        boards[0].json(&["run", &file(&boards[0], service)]);

        let sites = Self { lan, boards };
        sites.until_followed_by(OFFICE);
        Some(sites)
    }

    /// The instance in `ps` on this board, with what only its active knows.
    fn listed(&self, board: usize) -> Value {
        self.boards[board].json(&["ps"])[0].clone()
    }

    fn role(&self, role: &str) -> usize {
        board_number(&self.boards[OFFICE].instance("a")[role])
    }

    fn until_followed_by(&self, follower: usize) {
        until("the follower has caught up", || {
            let listed = self.listed(OFFICE);
            let is_close = listed["follower"]["lag_ms"].as_u64().is_some_and(|ms| ms < 2000);
            listed["ready"] == true
                && listed["follower"]["board"] == format!("pi-{follower}")
                && is_close
        });
    }

    /// Returns when the fsync of the line is answered.
    fn append_line(&self, active: usize) {
        let ask = self.boards[active].home.join("services/a/ask");
        fs::write(&ask, "").unwrap();
        until("the line is synced", || !ask.exists());
    }

    /// Waits until the reported lag says that the follower has all that was written before this call.
    fn until_nothing_is_missing(&self) {
        let start = Instant::now();
        until("the follower has the writes", || {
            let waited = start.elapsed().as_millis();
            // The active learns of a write within a quarter of a second.
            let lag = self.listed(OFFICE)["follower"]["lag_ms"].as_u64();
            lag.is_some_and(|ms| u128::from(ms) + 500 < waited)
        });
    }

    fn kill(&mut self, board: usize) {
        self.lan.kill_all(board);
        self.boards[board].kill();
    }

    fn lines(&self, board: usize) -> String {
        until("it runs there", || {
            let row = self.boards[board].instance("a");
            row["state"] == "running" && row["active"] == format!("pi-{board}")
        });
        self.append_line(board);
        fs::read_to_string(self.boards[board].home.join("services/a/state/lines")).unwrap()
    }
}

#[test]
fn one_command_continues_on_the_follower_after_the_loss_of_a_site() {
    for engine in ["log", "folder"] {
        let Some(mut sites) = Sites::new(&format!("replicate.engine = '{engine}'")) else { return };
        copy_operator(&sites.boards[0], &sites.boards[OFFICE]);
        (0..3).for_each(|_| sites.append_line(sites.role("active")));
        sites.until_nothing_is_missing();
        (0..OFFICE).for_each(|board| sites.kill(board));

        let refusal = force_the_proposed_recovery(&sites.boards[OFFICE], "only-follower");
        assert_contains(&refusal, &["of a on pi-2", " ago"]);
        assert_eq!(sites.lines(OFFICE), "tulip\n".repeat(4), "with the engine {engine}");
    }
}

#[test]
fn a_follower_that_is_cut_off_delays_no_fsync_and_is_reported_until_it_has_caught_up() {
    let Some(sites) = Sites::new("replicate.fsync = 'strict'") else { return };
    let (active, standby) = (sites.role("active"), sites.role("standby"));
    assert_contains(&sites.boards[standby].text(&["why", "a"]).prose(), &["pi-2 is its follower"]);
    until("the history names the follower", || {
        sites.boards[0].text(&["events"]).prose().contains("pi-2 is now the follower of a")
    });

    assert!(sites.lan.plug(OFFICE, false));
    (0..3).for_each(|_| sites.append_line(active));

    until("the other board reports it", || {
        entry(&sites.boards[standby], "follower-behind").is_some()
    });
    assert!(sites.listed(standby)["follower"]["lag_ms"].as_u64() > Some(4000));
    for command in [&["ps"][..], &["ps", "a"]] {
        assert_contains(&sites.boards[standby].text(command).prose(), &["follower pi-2", "behind"]);
    }

    assert!(sites.lan.plug(OFFICE, true));
    sites.until_followed_by(OFFICE);
    until("the problem ends", || entry(&sites.boards[standby], "follower-behind").is_none());
}

#[test]
fn the_follower_stands_by_while_a_board_at_home_is_dead() {
    let Some(mut sites) = Sites::new("") else { return };
    let (active, standby) = (sites.role("active"), sites.role("standby"));
    sites.append_line(active);
    sites.kill(active);
    until("the follower is the standby", || {
        let row = sites.boards[OFFICE].instance("a");
        row["standby"] == "pi-2" && row["ready"] == true
    });
    assert_eq!(sites.lines(standby), "tulip\ntulip\n");

    sites.lan.up(&mut sites.boards[active], active, &format!("pi-{active}"), "sd");
    sites.until_followed_by(active);
    sites.until_followed_by(OFFICE);
}

#[test]
fn a_former_active_does_not_report_the_follower_as_behind() {
    let Some(sites) = Sites::new("") else { return };
    let (former, active) = (sites.role("active"), sites.role("standby"));
    sites.boards[0].json(&["failover", "a"]);
    assert_eq!(sites.lines(active), "tulip\n");
    sites.until_followed_by(OFFICE);

    // The threshold is 4 s. A true lag on a busy computer ends by itself.
    std::thread::sleep(Duration::from_secs(12));
    until("no problem remains", || entry(&sites.boards[former], "follower-behind").is_none());
}

#[test]
fn a_third_copy_without_a_third_board_is_a_problem_and_other_numbers_are_refused() {
    let (founder, _guest) = crate::harness::boards::founder_and_guest();
    for (wrong, advice) in [
        ("copies = 4", "2 or 3"),
        ("copies = 1", "spare = 0"),
        ("copies = 3\nspare = 0", "needs a standby"),
    ] {
        let refusal = founder.try_run("a.toml", &SERVICE.replace("copies = 3", wrong));
        assert!(refusal.code != Some(0) && refusal.err.contains(advice), "{}", refusal.err);
    }

    founder.run("a.toml", SERVICE);
    until("status says so", || entry(&founder, "no-follower").is_some());
}

#[test]
fn a_scrub_reads_the_third_copy_and_a_revision_names_its_removal() {
    let two_copies = SERVICE.replace("replicate.copies = 3", "keep_states.update_days = 3");
    let three_copies = format!("{two_copies}replicate = {{ copies = 3 }}");
    let Some(sites) = Sites::with_service(&three_copies) else { return };
    let home = &sites.boards[0];
    let copies = home.json(&["scrub", "a"])["copies"].clone();
    assert_eq!(copies[2]["board"], "pi-2", "{copies}");
    assert_eq!(copies[2]["result"]["damaged"], 0, "{copies}");

    let diff = home.text(&["diff", &file(home, &two_copies)]).out;
    assert_contains(&diff, &["-replicate.copies = 3"]);
}

#[test]
fn the_follower_of_a_job_is_not_behind_between_two_runs() {
    let job = "name = 'a'\ncommand = ['sh', '-c', 'date > state/a']\nstate = 'state'\n\
               schedule = 'once'\nreplicate.copies = 3";
    let Some(sites) = Sites::with_service(job) else { return };
    let is_complete = || sites.listed(OFFICE)["follower"]["lag_ms"] == 0;
    until("the follower has the last state", is_complete);
}

#[test]
fn a_scrub_repairs_the_third_copy_from_the_active() {
    let Some(sites) = Sites::new("") else { return };
    let (active, data) = (&sites.boards[sites.role("active")], random_bytes(1, 100_000));
    fs::write(active.home.join("services/a/state/data"), &data).unwrap();
    sites.boards[0].json(&["checkpoint", "a"]);
    let copy = sites.boards[OFFICE].home.join("copies/a.0/.in-place/folder/data");
    until("the follower has the file", || fs::read(&copy).is_ok_and(|it| it == data));

    flip_bit(&copy, 9000);
    let report = sites.boards[0].json(&["scrub", "a"]);
    let found = &report["copies"][2]["result"];
    assert!(found["damaged"] == 1 && found["repaired"] == 1, "{report}");
    assert!(fs::read(&copy).unwrap() == data);
}

#[test]
fn a_follower_with_a_full_card_keeps_its_copy_through_power_cuts() {
    let Some(mut cluster) = Cluster::new() else { return };
    cluster.extensions = "replicate: { copies: 3 }";
    let writer = cluster.run_database("db", Engine::Sqlite).unwrap();
    let roles = cluster.until_protected("db", 0, |_| true);
    let boards = &cluster.mesh.boards;
    boards[1..].iter().for_each(|board| copy_operator(&boards[0], board));
    let shell = |cluster: &Cluster, board: usize, script: &str| {
        cluster.mesh.boards[board].text(&["exec", "db", "--", "sh", "-c", script])
    };
    let lag_ms = |cluster: &Cluster| {
        cluster.mesh.boards[roles.active].json(&["ps", "db"])[0]["follower"]["lag_ms"].as_u64()
    };

    assert_eq!(shell(&cluster, roles.active, "echo tulip >/data/a; sync /data/a").code, Some(0));
    let written = Instant::now();
    until_within("the follower has the file", SLOW, || {
        lag_ms(&cluster).is_some_and(|ms| u128::from(ms) + 500 < written.elapsed().as_millis())
    });

    cluster.mesh.card(roles.idle).fill();
    let large = "dd if=/dev/urandom of=/data/b bs=1M count=20 conv=fsync";
    assert_eq!(shell(&cluster, roles.active, large).code, Some(0));
    until_within("the follower falls behind", SLOW, || lag_ms(&cluster) > Some(10_000));
    writer.until_commit_after(Instant::now());
    drop(writer);

    cluster.mesh.cut_power(&[0, 1, 2], Unflushed::Lost);
    cluster.mesh.power_on(roles.idle);
    cluster.mesh.card(roles.idle).free();
    cluster.mesh.up(roles.idle);
    force_the_proposed_recovery(&cluster.mesh.boards[roles.idle], "only-follower");
    until_within("it has the file", SLOW, || {
        shell(&cluster, roles.idle, "cat /data/a").out.trim() == "tulip"
    });
    let checked = shell(&cluster, roles.idle, "sqlite3 /data/db 'pragma integrity_check'");
    assert_eq!(checked.out.trim(), "ok", "{checked:?}");
}

#[test]
fn one_command_continues_on_a_follower_that_was_replacing_the_standby() {
    let Some(mut sites) = Sites::new("") else { return };
    copy_operator(&sites.boards[0], &sites.boards[OFFICE]);
    let (active, standby) = (sites.role("active"), sites.role("standby"));
    sites.append_line(active);
    sites.until_nothing_is_missing();

    // The follower cannot become ready while this file is on its way.
    sites.lan.limit_rate(OFFICE, 1_000_000);
    let large = sites.boards[active].home.join("services/a/state/large");
    fs::write(large, random_bytes(1, 20 << 20)).unwrap();
    sites.kill(standby);
    until("the follower is being filled", || sites.boards[OFFICE].instance("a")["fill"] == "pi-2");
    let scrubbed = sites.boards[OFFICE].try_json(&["scrub", "a"]).out;
    assert_eq!(scrubbed.matches(r#""pi-2""#).count(), 1, "each copy is read once: {scrubbed}");
    sites.kill(active);

    let refusal = force_the_proposed_recovery(&sites.boards[OFFICE], "only-follower");
    assert_contains(&refusal, &["of a on pi-2", " ago"]);
    assert_eq!(sites.lines(OFFICE), "tulip\ntulip\n");
}

#[test]
fn a_board_of_0_4_is_no_follower_until_it_is_updated() {
    let Some(old) = released(RELEASE_0_4) else { return };
    let up = |board: &mut Board, index| board.up_with(&format!("pi-{index}"), &["--preset", "wan"]);
    let mut boards = form_mesh(HEDGEROW, 3, |board, index| {
        if index == 2 {
            board.program = old.clone();
        }
        up(board, index);
    });
    until_formed(&boards);
    boards[0].json(&["drain", "pi-2"]);
    boards[0].run("a.toml", SERVICE);
    until("it is protected", || boards[0].instance("a")["ready"] == true);
    boards[0].json(&["undrain", "pi-2"]);
    let problem = until_some("status says so", || entry(&boards[0], "no-follower"));
    assert_contains(&problem.to_string(), &["update boards of older releases"]);
    assert!(boards[0].json(&["ps"])[0]["follower"].is_null());

    assert_eq!(shut_down(&mut boards[2]), Some(0));
    boards[2].program = HEDGEROW.into();
    up(&mut boards[2], 2);
    until("it follows", || {
        let follower = &boards[0].json(&["ps"])[0]["follower"];
        follower["board"] == "pi-2" && follower["lag_ms"].is_u64()
    });
}
