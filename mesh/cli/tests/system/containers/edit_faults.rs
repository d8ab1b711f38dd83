//! Edits of a mounted folder on a weak board: with power cuts, a full card, a failed trial, and a volume of release 0.3.1.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::{Command, Stdio};

use hedgerow_testkit::{
    Hardware, Health, Outcome, TIMEOUT, TempDir, Unflushed, WeakMesh, finish, finish_within,
    has_programs, random_bytes, temp_dir, until, until_some_within,
};

use crate::harness::program::HEDGEROW;
use crate::update::{RELEASE_0_3_1, RELEASE_0_4, released};

const COMPOSE: &str = r#"
name: home
services:
  app:
    image: ./image
    command: sh -c '! grep -q bad /config/conf/0 && exec sleep 10000'
    working_dir: /config
    volumes: ["./config:/config"]
    restart: always
    stop_signal: SIGKILL
"#;
const FILES: usize = 40;

/// `HEDGEROW_FLUSH_STEP=1` cuts the power at each flush of the card.
#[test]
fn after_a_power_cut_the_service_has_all_edits_or_none() {
    let Some(mut home) = Home::new(HEDGEROW.as_ref()) else { return };
    let before = home.mesh.card(0).metrics().flushes;
    home.edit("0");
    home.run(&[]).json();
    let flushes = home.mesh.card(0).metrics().flushes - before;
    let step =
        std::env::var("HEDGEROW_FLUSH_STEP").map_or(flushes / 4 + 1, |it| it.parse().unwrap());
    for cut in (step..flushes).step_by(step as usize) {
        let (old, new) = (home.version(), cut.to_string());
        home.edit(&new);
        home.mesh.card(0).die_after_flushes(Some(cut));
        let mut run =
            home.command(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        until("the card dies, or the command ends", || {
            matches!(home.mesh.card(0).health(), Health::Dead) || run.try_wait().unwrap().is_some()
        });
        let is_confirmed = run.try_wait().unwrap().is_some_and(|it| it.success());
        home.mesh.card(0).die_after_flushes(None);
        home.mesh.cut_power(&[0], Unflushed::Torn { seed: cut });
        run.kill().unwrap();
        run.wait().unwrap();
        home.mesh.boot(0);
        let found = home.version();
        println!("after flush {cut} of {flushes}, the version is {found}");
        assert!(found == new || found == old && !is_confirmed);
        home.run(&[]).json();
        assert_eq!(home.version(), new);
    }
}

/// Fails if the board does not record that a volume may have only a part of its edits.
#[test]
fn edits_that_are_half_on_the_card_are_completed() {
    let Some(mut home) = Home::new(HEDGEROW.as_ref()) else { return };
    home.edit("second");
    // These files come after the first edit, and delay the others.
    let many = home.dir.path().join("config/conf/0.d");
    fs::create_dir(&many).unwrap();
    (0..4000).for_each(|number| fs::write(many.join(number.to_string()), "").unwrap());
    let mut run = home.command(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let first = home.mesh.boards[0].home.join("services/home/volumes/config/conf/0");
    // One fsync commits the whole journal of ext4.
    let script =
        format!("until grep -qs second {0}; do sleep 0.01; done; sync {0}", first.display());
    let mut wait = home.mesh.boards[0].enter("sh");
    wait.args(["-c", &script]);
    assert_eq!(finish_within(wait, "", 3 * TIMEOUT).code, Some(0));
    home.mesh.cut_power(&[0], Unflushed::Lost);
    run.kill().unwrap();
    run.wait().unwrap();
    home.mesh.boot(0);
    assert_eq!(home.version(), "second");
}

#[test]
fn a_failed_trial_and_a_full_card_leave_the_files_as_they_were() {
    let Some(home) = Home::new(HEDGEROW.as_ref()) else { return };
    home.edit("bad");
    let failed = home.run(&["--update", "move"]);
    assert!(failed.code != Some(0) && failed.err.contains("reverted"), "{failed:?}");
    assert_eq!(home.version(), "first");

    home.edit("second");
    fs::write(home.dir.path().join("config/film"), random_bytes(1, 1 << 20)).unwrap();
    home.mesh.card(0).fill();
    let failed = home.run(&[]);
    println!("{failed:?}");
    assert_ne!(failed.code, Some(0));
    home.mesh.card(0).free();
    assert_eq!(home.version(), "first");
    until("the board accepts the edits", || home.run(&[]).code == Some(0));
    assert_eq!(home.version(), "second");
}

#[test]
fn edits_reach_a_volume_of_release_0_3_1() {
    let Some(mut home) = released(RELEASE_0_3_1).and_then(|it| Home::new(&it)) else { return };
    home.mesh.cut_power(&[0], Unflushed::Lost);
    home.mesh.boards[0].program = HEDGEROW.into();
    home.mesh.boot(0);
    assert_eq!(home.version(), "first");
    for version in ["second", "third"] {
        home.edit(version);
        println!("{}", home.run(&[]).err);
        assert_eq!(home.version(), version);
    }
}

#[test]
fn edits_reach_the_texts_of_release_0_4_and_its_board_names_a_new_owner() {
    let Some(old) = released(RELEASE_0_4) else { return };
    let Some(mut home) = Home::new(&old) else { return };
    let compose =
        COMPOSE.replace(r#""./config:/config""#, r#""./config:/config", "./small:/small""#);
    let text = home.dir.path().join("small/text");
    fs::create_dir(text.parent().unwrap()).unwrap();
    fs::write(home.dir.path().join("compose.yaml"), compose).unwrap();
    fs::write(&text, "first").unwrap();
    home.run(&[]).json();

    // Only the command is of today at first.
    home.mesh.boards[0].program = HEDGEROW.into();
    home.inside("touch /same-container");
    home.run(&[]).json();
    home.inside("ls /same-container");
    fs::write(&text, "second").unwrap();
    home.run(&[]).json();
    assert_eq!(home.inside("cat /small/text"), "second");
    chown(&text, Some(472), None).unwrap();
    let ran = home.run(&[]);
    assert!(ran.code == Some(0) && ran.err.contains("new owner"), "{ran:?}");

    home.mesh.cut_power(&[0], Unflushed::Lost);
    home.mesh.boot(0);
    assert_eq!(home.version(), "first");
    home.run(&[]).json();
    assert_eq!(home.inside("busybox stat -c %u /small/text"), "472\n");
}

/// One board, and a service that has changed the database in its folder.
struct Home {
    mesh: WeakMesh,
    dir: TempDir,
}

impl Home {
    fn new(program: &Path) -> Option<Self> {
        let mesh = WeakMesh::new(program, &[Hardware::default()])?;
        has_programs(&["runc", "nft", "umoci", "busybox"]).then_some(())?;
        let mut home = Self { mesh, dir: temp_dir() };
        home.mesh.start(&["--preset", "sd"]);
        let folder = home.dir.path();
        let mut image =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh"));
        image.arg(folder).arg("");
        assert_eq!(finish(image, "").code, Some(0));
        fs::write(folder.join("compose.yaml"), COMPOSE).unwrap();
        fs::create_dir_all(folder.join("config/conf")).unwrap();
        fs::write(folder.join("config/db"), "\0imported").unwrap();
        home.edit("first");
        home.run(&[]).json();
        home.inside("echo live >db && busybox sync db");
        Some(home)
    }

    fn edit(&self, version: &str) {
        for number in 0..FILES {
            // Earlier releases put less text into the order itself.
            fs::write(
                self.dir.path().join(format!("config/conf/{number}")),
                format!("{version:1000}\n"),
            )
            .unwrap();
        }
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = self.mesh.boards[0].command(&["-o", "json", "run"]);
        command.arg(self.dir.path().join("compose.yaml")).args(options);
        command
    }

    fn run(&self, options: &[&str]) -> Outcome {
        finish_within(self.command(options), "", 3 * TIMEOUT)
    }

    /// Waits until the container runs.
    fn inside(&self, script: &str) -> String {
        until_some_within("the container answers", 2 * TIMEOUT, || {
            let outcome = self.mesh.boards[0].text(&["exec", "home", "--", "sh", "-c", script]);
            (outcome.code == Some(0)).then_some(outcome.out)
        })
    }

    /// Fails unless all edited files have one version, and the database is as the service has left it.
    fn version(&self) -> String {
        let output = self.inside("cat db conf/*; true");
        let words = Vec::from_iter(output.split_whitespace());
        assert_eq!(words, [&["live"][..], &[words[1]; FILES]].concat());
        words[1].to_owned()
    }
}
