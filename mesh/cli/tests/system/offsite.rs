//! Backups on S3 and by SFTP, and single files from backups and older states.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use hedgerow_testkit::{Board, Outcome, SmallDisk, TIMEOUT, finish_within, random_bytes};
use serde_json::json;

use crate::backup::UserFiles;
use crate::harness::loopback::{mesh_of, own_network, save_image_with};
use crate::harness::offsite::{Protocol, SECRET, Server};
use crate::harness::program::{FailsWith as _, HEDGEROW};

struct Site {
    board: Board,
    user: UserFiles,
    server: Server,
    disk: SmallDisk,
}

impl Site {
    fn new(protocol: Protocol) -> Option<Self> {
        let disk = SmallDisk::tmpfs(if protocol == Protocol::S3 { 70 << 10 } else { 50 << 10 })?;
        let server = Server::start(protocol, &disk.mount)?;
        let (mut board, user) = (Board::new(HEDGEROW), UserFiles::new());
        board.init_or_join(None);
        let mut up = board.up_command("founder");
        if protocol == Protocol::Sftp {
            server.set_env(&mut up);
        }
        board.up_as(up);
        user.run(&board, "db", "");
        Some(Self { board, user, server, disk })
    }

    fn ask(&self, args: &str) -> Outcome {
        self.ask_with(args, SECRET)
    }

    fn ask_with(&self, args: &str, secret: &str) -> Outcome {
        let args = args.replace("FAR", &self.server.target("my+home"));
        let mut command = self.user.command(&self.board, &format!("-o json {args}"));
        self.server.set_env(&mut command);
        command.env("AWS_SECRET_ACCESS_KEY", secret);
        finish_within(command, "", 4 * TIMEOUT)
    }

    fn survives_faults(&self) {
        let (state, folder) =
            (self.board.home.join("services/db/state"), self.server.bucket.join("my+home"));
        let (film, letter) = (random_bytes(1, 20 << 20), random_bytes(2, 1 << 20));
        fs::write(state.join("film"), &film).unwrap();
        fs::write(state.join("letter"), &letter).unwrap();
        self.ask("backup FAR --existing").failure(4, "no-repository");
        // The reserve of S3 is sent first.
        let reserve = if self.server.protocol == Protocol::S3 { 19 << 20 } else { 0 };
        self.server.cut_after(reserve + (5 << 20), 5);
        let made = self.ask("backup FAR --keys");
        assert_eq!(made.err.matches("Trying again for up to 5 minutes").count(), 1, "{made:?}");
        assert_eq!(made.json()["complete"], true);
        assert!(self.server.traffic() > reserve + (25 << 20), "the pack was not sent again");

        self.server.cut_after(5 << 20, 2);
        self.ask("restore --from FAR --to all").json();
        assert!(fs::read(self.user.path("all/services/db/state/film")).unwrap() == film);
        fs::remove_file(state.join("letter")).unwrap();
        let before = self.server.traffic();
        self.ask("restore db --from FAR --path letter").json();
        assert!(self.server.traffic() - before < 3 << 20);
        assert!(fs::read(state.join("letter")).unwrap() == letter);

        // The backup is on the second page of the listing.
        let foreign = Vec::from_iter((0..1100).map(|it| folder.join(format!("backups/-{it}"))));
        foreign.iter().for_each(|it| fs::write(it, "").unwrap());
        assert_eq!(self.ask("backup check FAR").json()["backups"], 1);
        foreign.iter().for_each(|it| fs::remove_file(it).unwrap());

        fs::remove_file(state.join("film")).unwrap();
        let pruned = self.ask("backup FAR --keys --keep-last 1").json()["pruned"].take();
        assert!(pruned["removed_bytes"].as_u64().unwrap() > 20 << 20, "{pruned}");
        self.ask("backup FAR --schedule @yearly").json();
        assert!(!self.ask("show backup").json().to_string().contains(SECRET));

        fs::write(state.join("film"), random_bytes(3, 56 << 20)).unwrap();
        let full = self.ask("backup FAR");
        assert!(full.code == Some(1) && full.err.contains("full"), "{full:?}");
        // The format is that of a folder.
        assert_eq!(self.ask(&format!("backup check {}", folder.display())).json()["backups"], 2);
    }
}

#[test]
fn backups_on_s3_survive_faults_or_name_them() {
    let Some(site) = Site::new(Protocol::S3) else { return };
    site.survives_faults();
    assert!(
        site.board.status().unwrap().to_string().contains("keys-in-one-place"),
        "the server is on this board"
    );
    let refused = site.ask_with("backup FAR", "wrong").failure(1, "backup-folder");
    assert!(refused.contains("Check AWS_ACCESS_KEY_ID") && !refused.contains("X-Amz"), "{refused}");
    site.ask_with("backup FAR", "").fails_with(2, "usage", "set the variables");
    let other = site.server.target("a").replace("bucket", "other");
    assert!(site.ask(&format!("backup {other}")).err.contains("Create the bucket"));
}

#[test]
fn a_full_bucket_is_pruned() {
    let Some(site) = Site::new(Protocol::S3) else { return };
    let film = site.board.home.join("services/db/state/film");
    fs::write(&film, random_bytes(1, 20 << 20)).unwrap();
    site.ask("backup FAR").json();
    fs::remove_file(film).unwrap();
    site.ask("backup FAR").json();
    fs::write(site.disk.mount.join("other"), vec![1; 70 << 20]).unwrap_err();
    let pruned = site.ask("backup prune FAR --keep-last 1").json();
    assert!(pruned["removed_bytes"].as_u64().unwrap() > 20 << 20, "{pruned}");
    assert!(site.server.bucket.join("my+home/running/reserve").exists());
    assert_eq!(site.ask("backup check FAR").json()["backups"], 1);
}

#[test]
fn s3_over_tls_needs_a_trusted_certificate() {
    let Some(site) = Site::new(Protocol::S3OverTls) else { return };
    site.ask("backup FAR").fails_with(1, "backup-folder", "certificate is not trusted");
    let dir = site.server.dir.path();
    fs::copy(dir.join("cert"), dir.join("trusted")).unwrap();
    site.ask("backup FAR").json();
    assert_eq!(site.ask("backup check FAR").json()["backups"], 1);
}

#[test]
fn backups_by_sftp_survive_faults_or_name_them() {
    let Some(site) = Site::new(Protocol::Sftp) else { return };
    site.survives_faults();
    site.ask("backup FAR/not/mounted").failure(4, "no-repository");
    let keys = site.server.dir.path();
    let other = fs::read_to_string(keys.join("other.pub")).unwrap();
    fs::write(keys.join("authorized_keys"), &other).unwrap();
    site.ask("backup FAR").fails_with(1, "backup-folder", "Permission denied");
    fs::write(keys.join("known_hosts"), format!("[127.0.0.1]:9000 {other}")).unwrap();
    site.ask("backup FAR").fails_with(1, "backup-folder", "host key has changed");
}

#[test]
fn one_path_comes_back_from_a_backup_or_a_state_and_the_other_files_stay() {
    let Some(_lan) = own_network() else { return };
    let (user, boards) = (UserFiles::new(), mesh_of(1));
    let ask = |args: &str| user.try_json(&boards[0], args);
    let inside = |script: &str| {
        let outcome = boards[0].text(&[
            "exec",
            "shop",
            "/bin/busybox",
            "sh",
            "-ec",
            &format!("cd /srv; {script}"),
        ]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        outcome.out
    };
    save_image_with(
        &user.path(""),
        &user.path("image.tar"),
        "trap exit TERM; busybox sleep 1000 & wait",
    );
    ask("run --image ./image.tar --name shop --volume data:/srv").json();
    inside(
        "mkdir -p b/c; echo old | tee a b/c/own b2; ln a b/c/first; ln a b/c/second; ln b/c/own b/c/twin; \
         truncate -s 3M b/c/holes; chown -R 7:8 b",
    );
    ask("backup usb").json();
    ask("backup ./me@nas:a").json();
    let warned = finish_within(user.command(&boards[0], "backup me@nas:a"), "", TIMEOUT);
    assert!(warned.err.contains("stays on this computer"), "{warned:?}");
    ask("checkpoint shop").json();
    let states = boards[0].states("shop")["states"].take();
    let state = states.as_array().unwrap().iter().find(|it| it["pinned"] == true).unwrap();
    let listed = ask("backup ls usb shop /srv").json()["files"].take();
    let listed = Vec::from_iter(
        listed.as_array().unwrap().iter().map(|it| json!([it["path"], it["bytes"]])),
    );
    assert_eq!(json!(listed), json!([["data/a", 4], ["data/b", null], ["data/b2", 4]]));

    for from in ["--from usb".to_owned(), format!("--at {}", state["state"].as_str().unwrap())] {
        inside("rm -r b; echo new | tee a b2");
        ask(&format!("restore shop {from} --path data/b/typo")).failure(4, "not-found");
        inside("[ ! -e b ]");
        assert_eq!(ask(&format!("restore shop {from} --path /srv/b/c/ --yes")).json()["files"], 5);
        let found = inside(
            "cat a b2 b/c/second b/c/twin; stat -c %u b; stat -c %g,%h,%s b/c/first b/c/holes",
        );
        assert_eq!(found, "new\nnew\nold\nold\n7\n8,2,4\n8,1,3145728\n");
    }
    ask("restore shop --from usb --path data/b2").json();
    assert_eq!(ask("prune shop --dry-run").json()["items"][0]["reason"], "overwritten");
    ask("restore shop --from usb --path /etc/passwd").failure(2, "usage");
    ask("restore shop --from usb --path /srv/b/c/second --to .").json();
    assert_eq!(fs::metadata(user.path("second")).unwrap().size(), 4);
    ask("restore shop --from usb --path /srv/b/c/second --to .").failure(1, "not-empty");
}
