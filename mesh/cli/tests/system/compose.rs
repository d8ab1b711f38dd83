//! `hedgerow compose` does what `docker compose` does, and `pull --schedule` updates without an operator.

mod adoption;
mod commands;
mod partial_restarts;

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use hedgerow_testkit::{Outcome, finish_within, until, write_file};
use serde_json::Value;

use crate::harness::containers::Home;
use crate::harness::docker::Docker;
use crate::harness::program::FailsWith as _;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/compose");
const IMAGE: &str = "127.0.0.1:5000/mosquitto:2";
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(900);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(240);

/// A database that does not start while it has a lock file, and a client in another container.
const FRAGILE: &str = r#"
name: shop
services:
  db:
    image: 127.0.0.1:5000/mosquitto:2
    command: sh -c '[ ! -e /data/lock ] && [ -z "$$BAD" ] && exec httpd -f -p 80 -h /data'
    volumes: ["./data:/data"]
    restart: always
    stop_signal: SIGKILL
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: sleep 1000
    environment: { PRICE: "5$$", MODE: "022", TEXT: "a: \"b\"\n", NOTHING: "null" }
    stop_signal: SIGKILL
    depends_on: [db]
  tool:
    image: 127.0.0.1:5000/mosquitto:2
    command: sleep 1000
    stop_signal: SIGKILL
    profiles: [tools]
"#;

/// The folder of a compose file, beside the first board.
struct Project {
    home: Home,
    folder: PathBuf,
}

impl Project {
    fn new(home: Home) -> Self {
        let folder = home.dir.path().join("shop");
        write_file(&folder.join("data/rows"), "first\n");
        fs::write(folder.join("compose.yaml"), FRAGILE).unwrap();
        Self { home, folder }
    }

    /// A command line of `hedgerow`, as a shell reads it.
    fn hedgerow(&self, line: &str) -> Outcome {
        self.shell(&format!("exec \"$0\" {line}"))
    }

    /// In this script, `$0` is the program.
    fn shell(&self, script: &str) -> Outcome {
        let (mut command, board) = (self.home.lan.enter(0), &self.home.boards[0]);
        command.args(["sh", "-c", script]).arg(&board.program);
        command.env("HEDGEROW_HOME", &board.home).current_dir(&self.folder);
        finish_within(command, "", COMMAND_TIMEOUT)
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let outcome = self.hedgerow(line);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.out
    }

    fn running(&self) -> String {
        self.ok("compose ps --status running --services").replace('\n', " ").trim().to_owned()
    }

    /// Moves the tag to an image with this variable.
    fn push(&self, variable: &str) {
        self.push_as(IMAGE, variable);
    }

    fn push_as(&self, tag: &str, variable: &str) {
        let layout = self.home.dir.path().join("image/image").display().to_string();
        let script = format!(
            "umoci config --image {layout}:new --tag next --no-history --created 2020-01-01T00:00:00Z --config.env {variable} && \
             skopeo copy --dest-tls-verify=false oci:{layout}:next docker://{tag}"
        );
        self.home.lan.shell(0, &script);
    }
}

#[test]
fn one_volume_is_reset_and_other_files_stay_until_their_container_changes() {
    let Some(home) = Home::with_one_board("wan") else { return };
    let project = Project::new(home);
    let write = |price: u32| {
        let text = FRAGILE.replace("5$$", &price.to_string());
        fs::write(project.folder.join("compose.yaml"), text).unwrap();
        project.ok("compose up -d");
    };
    let list = |path: &str| project.ok(&format!("compose exec -T {path}"));
    write(5);
    project.ok("compose exec -T db touch /tmp/db");
    project.ok("compose exec -T web touch /tmp/web");

    let refused = project.hedgerow("volume reset shop other");
    assert!(refused.code == Some(4) && refused.err.contains("no volume `other`"), "{refused:?}");
    project.ok("volume reset shop data");
    assert_eq!(list("db ls /data"), "");
    let listed: Value = serde_json::from_str(&project.ok("prune shop --dry-run -o json")).unwrap();
    let set_aside = PathBuf::from(listed["items"][0]["path"].as_str().unwrap());
    assert_eq!(fs::read_to_string(set_aside.join("rows")).unwrap(), "first\n");

    write(6);
    assert_eq!([list("db ls /tmp"), list("web ls /tmp")], ["db\n", ""]);
}

#[test]
fn everyday_commands_give_the_same_containers_and_data_as_with_docker() {
    let Some(home) = Home::with_one_board("wan") else { return };
    let Some(docker) = Docker::start(&home.lan, 1) else { return };
    let script = |host: usize| {
        let folder = home.dir.path().join(format!("side-{host}"));
        let image = home.dir.path().join("image/image");
        let copy = format!(
            "mkdir {0} && cp -a {HERE}/compose.yaml {1} {0}",
            folder.display(),
            image.display()
        );
        home.lan.shell(host, &copy);
        let mut command = home.lan.enter(host);
        command.arg(format!("{HERE}/everyday.sh")).current_dir(folder).env("LAYOUT", "image");
        command.env("IMAGE", format!("127.0.0.1:5000/side-{host}:1"));
        command
    };
    let (mut ours, mut theirs) = (script(0), script(1));
    ours.arg(&home.boards[0].program).arg("--home").arg(&home.boards[0].home).arg("compose");
    docker.set_env(theirs.arg("docker-compose"));
    let run = |command: Command| finish_within(command, "", SCRIPT_TIMEOUT);
    let (ours, theirs) = thread::scope(|scope| {
        let theirs = scope.spawn(|| run(theirs));
        (run(ours), theirs.join().unwrap())
    });
    println!("Docker:\n{}\n{}\nHedgerow:\n{}\n{}", theirs.out, theirs.err, ours.out, ours.err);
    assert_eq!((theirs.code, ours.code), (Some(0), Some(0)));
    for (number, (ours, theirs)) in ours.out.split("\n$ ").zip(theirs.out.split("\n$ ")).enumerate()
    {
        assert_eq!(ours, theirs, "step {number}");
    }
    // Two sides that fail in the same way would be equal, too.
    assert!(ours.out.contains("version 2, moin\nphoto\nmore\nfirst settings\none\nrepaired\n"));
    assert!(ours.out.contains("version 3\nempty\n"));
}

#[test]
fn a_one_off_command_repairs_a_project_that_keeps_failing() {
    let Some(shop) = Home::with_cgroup_2("wan", "script").map(Project::new) else { return };
    shop.ok("compose up -d");
    shop.ok("compose exec db sh -c 'echo second >>/data/rows; touch /data/lock'");
    assert_eq!(shop.hedgerow("compose restart db").code, Some(1));
    shop.ok("compose run --rm db mv /data/lock /data/unlocked");
    until("both containers run", || shop.running() == "db web");
    assert_eq!(shop.hedgerow("compose run --rm db missing").code, Some(127));
    let at_terminal = "$0 compose run --rm db sh -c 'test -t 0 && echo yes'";
    let output = shop.shell(&format!("script -qec \"{at_terminal}\" /dev/null"));
    assert!(output.out.contains("yes"), "{output:?}");

    // The standby has what a command wrote while the project was down, and starts no stopped container.
    shop.ok("compose down");
    shop.ok("compose run --rm db sh -c 'echo third >>/data/rows'");
    assert_eq!(shop.home.service(0)["state"], "stopped");
    shop.ok("compose start db");
    shop.home.until(0, "it is protected", |it| it["ready"] == true);
    shop.ok("failover shop");
    until("only the database runs", || {
        shop.hedgerow("compose ps --status running --services").out == "db\n"
    });
    assert!(shop.ok("ps shop").contains("shop/web  stopped"));
    shop.ok("start shop");
    assert_eq!(shop.ok("compose exec web wget -qO- db/rows"), "first\nsecond\nthird\n");
}

#[test]
fn an_interrupted_one_off_command_leaves_the_project_down_or_is_reported() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let is_reported = || shop.ok("-o json ps").contains("has left all its containers stopped");
    shop.ok("compose up -d");
    assert!(!is_reported());
    shop.ok("compose down");
    let interrupt = |signal: &str| {
        let outcome = shop.shell(&format!(
            "$0 compose run --rm db sh -c 'trap exit TERM; while sleep 0.1; do :; done' >&2 & \
             while $0 ps | grep -q '^shop  *stopped'; do kill -0 $! || exit; done; \
             kill -{signal} $! && wait"
        ));
        assert_eq!(outcome.code, Some(0), "{outcome:?}\n{}", shop.home.boards[0].log());
    };
    interrupt("TERM");
    assert!(shop.home.service(0)["state"] == "stopped" && !is_reported());
    interrupt("KILL");
    until("`ps` names the stopped containers", is_reported);
    assert!(shop.hedgerow("-o json status").out.contains("containers-stopped"));
    shop.ok("start shop");
    assert!(shop.running() == "db web" && !is_reported());
}

#[test]
fn ps_lists_ports_and_never_a_dead_board() {
    let Some(shop) = Home::new("sd", "").map(Project::new) else { return };
    let file = FRAGILE.replace("restart: always", "ports: ['8080:80']\n    container_name: shop");
    let file = file.replace("depends_on: [db]", "volumes: ['/etc/localtime:/etc/localtime:ro']");
    fs::write(shop.folder.join("compose.yaml"), file).unwrap();
    let ran = shop.hedgerow("run --constraint 'node.hostname != pi-0'");
    assert!(ran.code == Some(0) && !ran.err.contains("localtime"), "{ran:?}");
    shop.home.until(0, "it is protected", |it| it["ready"] == true);
    let row = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let before = row(&shop.ok("compose ps -a --format json db"));
    assert_eq!(before["Ports"], "8080->80");
    let host = if before["Board"] == "pi-1" { 1 } else { 2 };
    let keyless = shop.home.boards[3 - host].home.display();
    assert!(shop.ok(&format!("--home {keyless} compose ps")).contains("8080->80"));
    assert_eq!(shop.ok("exec shop cat /data/rows"), "first\n");
    assert!(shop.hedgerow("logs shop/web").err.contains("--board"));
    assert!(shop.home.lan.plug(host, false));
    shop.home.lan.kill_all(host);
    until("the standby lists the container", || {
        let outcome = shop.hedgerow("compose ps -a --format json db");
        assert!(
            outcome.out.is_empty() || row(&outcome.out)["Board"] != before["Board"],
            "{outcome:?}"
        );
        !outcome.out.is_empty()
    });
}

#[test]
fn a_rollback_finds_a_volume_that_was_dropped_while_a_container_was_stopped() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let mount = |volume: &str| {
        let text = FRAGILE.replace("./data:", &format!("{volume}:"));
        fs::write(shop.folder.join("compose.yaml"), format!("{text}volumes: {{{volume}: }}"))
            .unwrap();
    };
    mount("old");
    shop.ok("compose up -d");
    shop.ok("compose exec db sh -c 'echo kept >/data/rows'");
    shop.ok("compose down");
    shop.ok("compose up -d db");
    mount("new");
    shop.ok("compose up -d --set-aside");
    shop.ok("rollback shop");
    assert_eq!(shop.ok("compose exec db cat /data/rows"), "kept\n");

    // A single container that fails takes its service with it.
    let alone = FRAGILE
        .split("  web:")
        .next()
        .unwrap()
        .replace("./data:", "old:")
        .replace("[ ! -e", "[ -e");
    fs::write(shop.folder.join("compose.yaml"), format!("{alone}volumes: {{old: }}")).unwrap();
    let failed = shop.hedgerow("compose up -d");
    assert!(failed.err.contains("ended") && !failed.out.contains("ended"), "{failed:?}");
    until("`ps` lists it", || shop.ok("compose ps").contains("restarting"));
}

#[test]
fn what_would_differ_from_docker_is_refused_and_loses_nothing() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let config = shop.ok("compose config");
    assert!(config.contains(r#"PRICE: "5$$""#) && config.contains(r#"MODE: "022""#), "{config}");
    fs::write(shop.folder.join("again.yaml"), &config).unwrap();
    assert_eq!(shop.ok("compose -f again.yaml config"), config);
    assert!(shop.ok("compose -p other config").starts_with("name: other\n"));
    shop.hedgerow("-o json compose up").failure(2, "usage");
    shop.hedgerow("-o json compose start").failure(4, "not-found");

    shop.ok("run --keep disk");
    // The volume has the only copy of a folder that was moved away.
    fs::rename(shop.folder.join("data"), shop.folder.join("moved")).unwrap();
    shop.hedgerow("-o json compose down -v").failure(1, "leaves-data");
    fs::rename(shop.folder.join("moved"), shop.folder.join("data")).unwrap();
    shop.ok("compose exec db sh -c 'echo second >>/data/rows'");
    shop.hedgerow("-o json compose stop cache").failure(4, "not-found");
    shop.hedgerow("-o json compose run --rm -v /tmp:/backup db ls").failure(2, "usage");
    shop.hedgerow("-o json compose down -v").fails_with(1, "leaves-data", "show shop --to");
    let same = shop.hedgerow("compose up -d");
    assert!(same.code == Some(0) && same.err.contains("keeps its present version"), "{same:?}");
    assert!(!shop.ok("history shop").contains("2 present"), "`up` has kept the option of `run`");

    // A migration must not run with the old image.
    shop.push("VERSION=2");
    shop.ok("compose pull");
    shop.hedgerow("-o json compose run --rm db ls").failure(1, "conflict");

    shop.ok("-v compose down");
    assert_eq!(shop.home.service(0)["state"], "stopped", "that -v is --verbose");
    shop.ok("down");
    assert!(shop.ok("compose down -v").contains("nothing"), "the folder keeps its data");
    shop.ok("compose up -d");
    assert_eq!(shop.ok("compose exec db cat /data/rows"), "first\nsecond\n");

    // A one-off container ends with its command, and leaves nothing behind.
    shop.shell("$0 compose run --rm db sh -c 'while echo; do sleep 1; done' | head -n 1");
    let bundles = shop.home.boards[0].home.join("services/shop/.hedgerow-containers/bundles");
    until("its files are removed", || fs::read_dir(&bundles).unwrap().count() == 2);

    shop.ok("compose stop");
    shop.hedgerow("-o json compose run --rm tool ls").failure(2, "usage");
    shop.ok("compose --profile tools run --rm tool ls");
    shop.ok("compose start");
    assert_eq!(shop.running(), "db web");
    shop.ok("compose down");
    shop.ok("compose --profile tools run --rm tool ls");
    shop.ok("start shop");
    assert_eq!(shop.running(), "db web", "the tool stays stopped");

    // Without a change, `up` with a name restarts nothing.
    shop.ok("compose up -d");
    shop.ok("compose exec db touch /tmp/mark");
    shop.ok("compose stop web");
    shop.ok("compose up -d db");
    shop.ok("compose exec db ls /tmp/mark");
    assert_eq!(shop.running(), "db");

    fs::write(shop.folder.join("data/rows"), "edited here\n").unwrap();
    for line in ["compose start", "compose restart web"] {
        let outcome = shop.hedgerow(line);
        let words = Vec::from_iter(outcome.err.split_whitespace()).join(" ");
        assert!(words.contains("sends no files") && words.contains("compose up -d"), "{outcome:?}");
    }

    // The way out of a conflict keeps the image, too.
    shop.push("VERSION=3");
    shop.hedgerow("-o json compose up -d").failure(1, "leaves-data");
    shop.ok("compose up -d --set-aside");
    assert!(
        shop.ok("compose exec db sh -c 'cat /data/rows; [ \"$VERSION\" != 3 ]'")
            .contains("edited here")
    );
}

const DB_TAG: &str = "127.0.0.1:5000/db:1";
const WEB_TAG: &str = "127.0.0.1:5000/web:1";

/// A running project with two tags, which `start pull-shop` pulls.
fn shop_with_scheduled_pull() -> Option<Project> {
    let shop = Project::new(Home::with_one_board("wan")?);
    shop.push_as(DB_TAG, "VERSION=1");
    shop.push_as(WEB_TAG, "VERSION=1");
    fs::write(shop.folder.join("compose.yaml"), with_images(DB_TAG, WEB_TAG)).unwrap();
    shop.ok("compose up -d");
    shop.ok("pull --schedule '0 4 29 2 *'");
    Some(shop)
}

#[test]
fn an_image_that_has_failed_does_not_return_and_blocks_no_other_one() {
    let Some(shop) = shop_with_scheduled_pull() else { return };

    shop.push_as(DB_TAG, "BAD=yes");
    shop.push_as(WEB_TAG, "VERSION=2");
    shop.hedgerow("-o json start pull-shop").failure(1, "job-failed");
    until("it runs again", || shop.running() == "db web");
    assert_eq!(shop.ok("compose exec web sh -c 'echo $VERSION; : > /mark'"), "2\n");

    shop.ok("start pull-shop");
    shop.ok("run");
    shop.ok("compose exec web ls /mark");
    assert_eq!(shop.ok("compose exec db cat /data/rows"), "first\n");
}

#[test]
fn a_tag_that_has_left_its_registry_blocks_no_other_image() {
    let Some(shop) = shop_with_scheduled_pull() else { return };

    let top = shop.home.dir.path().display();
    shop.home.lan.shell(0, &format!("rm -r $(find {top} -path '*/repositories/db' -prune)"));
    shop.push_as(WEB_TAG, "VERSION=2");
    shop.hedgerow("-o json start pull-shop").failure(1, "job-failed");
    assert_eq!(shop.ok("compose exec web sh -c 'echo $VERSION'"), "2\n");
}

#[test]
fn another_tag_gets_a_trial() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let (file, bad) = (shop.folder.join("compose.yaml"), "127.0.0.1:5000/mosquitto:3");
    fs::write(&file, with_images(IMAGE, IMAGE)).unwrap();
    shop.ok("compose up -d");

    shop.push_as(bad, "BAD=yes");
    fs::write(&file, with_images(bad, IMAGE)).unwrap();
    shop.hedgerow("-o json compose up -d").failure(1, "reverted");
    until("it runs again", || shop.running() == "db web");
    assert_eq!(shop.ok("compose exec db cat /data/rows"), "first\n");
}

#[test]
fn a_build_for_another_processor_restarts_nothing_and_undoes_no_rollback() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let tag = "127.0.0.1:5000/app:1";
    let publish = |here: u32, s390x: u32| {
        shop.push_as("127.0.0.1:5000/app:here", &format!("VERSION={here}"));
        shop.push_as("127.0.0.1:5000/app:s390x", &format!("OTHER={s390x}"));
        shop.home
            .lan
            .shell(0, &format!("python3 {HERE}/push_index.py http://127.0.0.1:5000/v2/app"));
    };
    publish(1, 1);
    fs::write(shop.folder.join("compose.yaml"), with_images(tag, IMAGE)).unwrap();
    shop.ok("compose up -d");
    shop.ok("pull --schedule '0 4 29 2 *'");
    let keeps_running = || {
        shop.ok("compose exec db touch /mark");
        shop.ok("start pull-shop");
        shop.ok("run");
        shop.ok("compose exec db sh -c 'ls /mark > /dev/null && echo $VERSION'")
    };

    publish(1, 2);
    assert_eq!(keeps_running(), "1\n");

    publish(2, 2);
    shop.ok("pull");
    assert_eq!(shop.ok("compose exec db sh -c 'echo $VERSION'"), "2\n");
    shop.ok("rollback");
    publish(2, 3);
    assert_eq!(keeps_running(), "1\n");
}

#[test]
fn a_one_off_command_leaves_the_pulled_image_of_another_container_to_its_trial() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let (db, web) = ("127.0.0.1:5000/db:1", "127.0.0.1:5000/web:1");
    shop.push_as(db, "VERSION=1");
    shop.push_as(web, "VERSION=1");
    fs::write(shop.folder.join("compose.yaml"), with_images(db, web)).unwrap();
    shop.ok("compose up -d");
    shop.ok("compose stop");

    shop.push_as(db, "BAD=1");
    shop.push_as(web, "VERSION=2");
    shop.ok("compose pull");
    assert_eq!(shop.ok("compose run --rm web sh -c 'echo $VERSION'"), "2\n");
    assert_eq!(shop.hedgerow("compose up -d").code, Some(1));
    shop.ok("compose start");
    assert_eq!(shop.ok("compose exec web cat /data/rows"), "first\n");
}

/// Two containers. An image with `BAD` destroys the data, and crashes.
fn with_images(db: &str, web: &str) -> String {
    let container = |image| {
        format!(
            "{{image: '{image}', restart: always, stop_signal: SIGKILL, volumes: ['./data:/data'], \
             healthcheck: {{test: 'true', interval: 1s}}, \
             command: [sh, -c, '[ -z \"$$BAD\" ] && exec sleep 1000; echo lost > /data/rows; exit 1']}}"
        )
    };
    format!("name: shop\nservices: {{db: {}, web: {}}}", container(db), container(web))
}

#[test]
fn a_schedule_tries_newer_images_and_reports_each_result() {
    let Some(shop) = Home::new("wan", "").map(Project::new) else { return };
    // Another board than that of the job has the target.
    let (file, settings) =
        (shop.folder.join("alerts"), shop.home.boards[1].home.join("hedgerow.toml"));
    let mut settings = fs::File::options().append(true).create(true).open(settings).unwrap();
    writeln!(settings, "[[alert]]\ncommand = 'cat >>{0}; echo >>{0}'", file.display()).unwrap();
    let alert = |state: &str| {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let mut all = text.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok());
        all.find(|it| it["state"] == state).map(|it| it["text"].as_str().unwrap().to_owned())
    };
    until("the first board knows the target", || shop.hedgerow("alert ls").out.contains("pi-1"));
    let version = || shop.ok("compose exec web sh -c 'echo $VERSION'");

    shop.ok("compose up -d");
    shop.hedgerow("-o json pull --schedule '0 4 29 2 *' --job shop").failure(1, "conflict");
    shop.push("VERSION=2");
    shop.ok("compose pull");
    shop.ok("pull --schedule '0 4 29 2 *'");
    assert_eq!(version(), "\n", "nothing changes before the due time");
    shop.ok("start pull-shop");
    assert_eq!(version(), "2\n");
    until("the update is reported", || alert("updated").is_some_and(|it| it.contains(IMAGE)));

    shop.ok("rollback shop");
    shop.ok("start pull-shop");
    shop.ok("compose up -d");
    assert_eq!(version(), "\n", "the rollback holds");
    shop.ok("compose pull");
    let said = shop.hedgerow("compose up -d").err;
    assert!(said.contains("gets the pulled image") && said.contains("passed its trial"), "{said}");

    shop.push("BAD=yes");
    shop.hedgerow("-o json start pull-shop").failure(1, "job-failed");
    until("the failed trial is reported", || alert("reverted").is_some());
    assert_eq!(version(), "2\n");

    // Neither a guessed token nor the job of another board gives an order.
    let guess = "HEDGEROW_SERVICE=pull-shop READER_TOKEN=guess";
    let (program, home) =
        (shop.home.boards[0].program.display(), shop.home.boards[0].home.display());
    let output =
        shop.home.lan.output(0, &format!("{guess} {program} --home {home} pull --as-job shop"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("only the job"), "{output:?}");
    shop.ok("pull --schedule '0 4 29 2 *' --board pi-2 --job keyless");
    shop.hedgerow("-o json start keyless").failure(1, "job-failed");
    assert!(shop.ok("logs keyless").contains("operator"));
}

#[test]
fn a_drill_without_a_network_is_a_problem_only_if_the_data_could_be_the_cause() {
    let Some(shop) = Home::new("sd", "").map(Project::new) else { return };
    for (mode, list) in [("ro", "notices"), ("rw", "problems")] {
        let needs_cable = "sh -c '[ -e /proc/sys/net/ipv4/conf/cable ] && exec sleep 1000'";
        let file = format!(
            "{{name: {mode}, services: {{web: {{image: '{IMAGE}', command: \"{needs_cable}\", network_mode: host, \
             volumes: ['./data:/data:{mode}']}}}}}}"
        );
        fs::write(shop.folder.join("compose.yaml"), file).unwrap();
        shop.ok("run --drill 2s");
        until(&format!("the drill of {mode} is among the {list}"), || {
            let status = shop.home.boards[0].status().unwrap();
            let mut all = status[list].as_array().into_iter().flatten();
            all.any(|it| it["code"] == "drill-failed" && it["subject"] == mode)
        });
    }
}

#[test]
fn twelve_containers_share_a_large_env_file_and_a_long_secret() {
    let Some(home) = Home::with_one_board("wan") else { return };
    let project = Project::new(home);
    let (value, chain) = ("x".repeat(85), "certificate\n".repeat(2000));
    let env = String::from_iter((0..100).map(|number| format!("SETTING_{number}={value}\n")));
    let services = String::from_iter((0..12).map(|number| {
        format!(
            "  c{number}: {{image: '{IMAGE}', command: sleep 1000, stop_signal: SIGKILL, env_file: all.env, \
             environment: {{SETTING_0: {number}}}, secrets: [chain]}}\n"
        )
    }));
    let text = format!("secrets: {{chain: {{file: chain.pem}}}}\nservices:\n{services}");
    for (name, text) in [("all.env", &env), ("chain.pem", &chain), ("compose.yaml", &text)] {
        fs::write(project.folder.join(name), text).unwrap();
    }

    project.ok("compose up -d");
    let seen = project.ok("compose exec -T c11 sh -c 'echo $SETTING_0 $SETTING_99'");
    assert_eq!(seen, format!("11 {value}\n"));
    assert!(project.ok("compose exec -T c0 cat /run/secrets/chain") == chain);
}
