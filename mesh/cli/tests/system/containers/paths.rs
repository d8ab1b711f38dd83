//! Paths outside of the folder of a compose file, docker's socket, and `run --dry-run`.

use std::fs;
use std::process::Command;

use hedgerow_testkit::finish;
use serde_json::{Value, json};

use super::shells::Shells;
use crate::harness::program::assert_contains;

#[test]
fn paths_are_decided_with_one_question_and_stay_so() {
    let Some(shells) = Shells::new(1, "") else { return };
    fs::write(shells.folder("srv/old").join("file"), "imported\n").unwrap();
    let volumes =
        "'HERE/srv/old:/old', 'HERE/srv/new:/new', 'HERE/srv/movies:/a', 'HERE/srv/photos:/b'";
    let all = [("one", volumes, "")];
    let refused = shells.try_run("app", &all, &[]);
    assert_eq!(refused.code, Some(6));
    for name in ["srv/movies", "srv/photos"] {
        let path = shells.path(name).display().to_string();
        assert!(refused.err.contains(&format!("`--state {path}` or `--local {path}`")));
    }
    assert_eq!(shells.boards[0].ps(), json!([]));

    let [board, file, talk] =
        [&shells.boards[0].home, &shells.path("app/compose.yaml"), &shells.path("talk")]
            .map(|path| path.display().to_string());
    let program = shells.boards[0].program.display();
    let mut terminal = Command::new("script");
    let line = format!("{program} --home {board} run {file} --local {talk}");
    terminal.args(["-qec", &line, "/dev/null"]);
    let asked = finish(terminal, "2\n");
    let output = asked.out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!((asked.code, output.matches("Which are copied?").count()), (Some(0), 1), "{output}");
    assert_contains(
        &output,
        &["srv/new is state", "srv/photos is state", "srv/movies belongs to each board"],
    );
    let write = "cat /old/file; for it in /new /a /b; do echo kept > $it/file; done";
    assert_eq!(shells.inside("one", write), "imported\n");
    assert!(shells.path("srv/movies/file").exists() && !shells.path("srv/photos").exists());
    assert_eq!(
        shells.boards[0].json(&["ps"])[0]["not_copied"],
        json!([shells.path("srv/movies"), talk])
    );

    // The next run has a changed file and no options, and a folder is gone.
    fs::remove_dir_all(shells.path("srv/old")).unwrap();
    shells.try_run("app", &[("one", volumes, "environment: [A=1]")], &[]).json();
    let read = "echo $A; cat /old/file /new/file /a/file /b/file";
    assert_eq!(shells.inside("one", read), "1\nimported\nkept\nkept\nkept\n");

    let shared = shells.try_run("second", &[("two", "'HERE/srv/new:/new'", "")], &[]);
    assert!(shared.err.contains("the service app has it, too"), "{}", shared.err);
}

#[test]
fn no_folder_is_made_in_the_place_of_a_disk() {
    let Some(shells) = Shells::new(1, "") else { return };
    let usb = shells.folder("board/usb");
    fs::write(shells.path("fstab"), format!("LABEL=usb {} ext4 nofail\n", usb.display())).unwrap();
    // Only the board sees this fstab.
    shells.on_board("mount --bind fstab /etc/fstab");
    shells.write("disk", &[("one", "'HERE/board/usb/app/cache:/cache'", "")]);
    shells.fails_to_run("disk", &[], "no disk is mounted at");
    assert!(!usb.join("app").exists());
    shells.on_board("mount -t tmpfs usb board/usb");
    shells.inside("one", "touch /cache/file");
    assert_eq!(shells.on_board("ls board/usb/app/cache"), "file\n");

    // The board remembers the disk without the fstab entry.
    shells.on_board("umount board/usb; : > fstab");
    shells.kill_shim("disk");
    shells.until_why("disk", "no disk is mounted at");
    assert!(!usb.join("app").exists());
}

#[test]
fn a_dry_run_tells_what_would_happen_and_changes_nothing() {
    let Some(shells) = Shells::new(1, "") else { return };
    let dry = |volumes: &str, options: &[&str]| {
        let keys = "ports: ['127.0.0.1:5353:53/udp'], configs: [site]";
        shells.write("dry", &[("one", volumes, keys)]);
        let file = shells.path("dry/compose.yaml");
        let text = fs::read_to_string(&file).unwrap() + "configs: {site: {content: inline}}";
        fs::write(file, text).unwrap();
        let outcome = finish(shells.command_run("dry", &[options, &["--dry-run"]].concat()), "");
        (serde_json::from_str::<Value>(&outcome.out).expect(&outcome.err), outcome.code)
    };
    let stored = || {
        let home = shells.boards[0].home.display();
        shells.on_board(&format!(
            "find {home} -type f | grep -E '/(images|compose|services)/' || true"
        ))
    };
    fs::write(shells.folder("dry/data").join("file"), [0]).unwrap();
    let before = stored();
    let (new, code) = dry("'./data:/data', 'HERE/tv:/tv'", &[]);
    assert_eq!((&new["change"], code), (&json!("new"), Some(6)));
    assert_eq!(
        (&new["paths"][2]["kept"], &new["refused"][0]["code"]),
        (&json!("undecided"), &json!("compose-file"))
    );
    assert_eq!(new["imports"], json!({"data": shells.path("dry/data")}));
    let port = json!([{"name": "one_53", "port": 5353, "protocol": "udp", "address": "127.0.0.1"}]);
    assert_eq!((&new["ports"], &new["networks"]), (&port, &json!({"dry_default": ["one"]})));
    assert_eq!((stored(), shells.boards[0].ps()), (before, json!([])));

    assert_eq!(dry("'./data:/data'", &[]).1, Some(0));
    finish(shells.command_run("dry", &[]), "").json();
    assert_eq!(shells.inside("one", "word=kept; touch /data/new; cat /site"), "inline");
    assert_eq!(dry("'./data:/data'", &[]).0["change"], "unchanged");
    fs::write(shells.path("dry/data/file"), [0, 1]).unwrap();
    assert_eq!(dry("'./data:/data'", &[]).0["change"], "changed");
    assert_eq!(dry("", &[]).0["refused"][0]["code"], "leaves-data");
    let (aside, code) = dry("", &["--set-aside"]);
    assert!(aside["set_aside"][0].as_str().unwrap().contains("`data`") && code == Some(0));
    assert_eq!(shells.inside("one", "echo $word"), "kept\n");
}

#[test]
fn a_service_keeps_the_real_socket_of_docker() {
    // The board has an empty `/run`, so it never meets a real docker.
    let Some(shells) = Shells::new(1, "mount -t tmpfs own /run; touch /run/docker.sock") else {
        return;
    };
    let image = shells.path("image/image").display().to_string();
    let run = |more: &[&str]| {
        let volume = "/run/docker.sock:/sock";
        let args = ["run", "--json", "--image", &image, "--name", "proxy", "--volume", volume];
        let command = ["--", "sh", "-c", "trap exit TERM; sleep 99 & wait"];
        finish(shells.boards[0].command(&[&args, more, &command].concat()), "").json()
    };
    let kind = |preview: Value| preview["containers"][0]["mounts"][0]["kind"].clone();
    let preview = run(&["--dry-run"]);
    assert!(preview["warnings"][0].as_str().unwrap().contains("Portainer"), "{preview}");
    assert_eq!(kind(preview), "docker-api");
    run(&["--local", "/var/run/docker.sock"]);
    assert_eq!(run(&["--dry-run"])["change"], "unchanged");
    assert_eq!(kind(run(&["--dry-run", "--env", "CHANGED=1"])), "board");
}

#[test]
fn containers_start_if_the_data_folder_is_a_link() {
    let boot = r#"home=$HEDGEROW_HOME; for word; do [ "$last" != --home ] || home=$word; last=$word; done
                  mv "$home" "$home-ssd"; ln -s "$home-ssd" "$home""#;
    let Some(shells) = Shells::new(1, boot) else { return };
    assert!(shells.boards[0].home.is_symlink());

    shells.try_run("shop", &[("app", "'named:/data'", "")], &[]).json();
    assert_eq!(shells.inside("app", "echo kept > /data/note; cat /data/note"), "kept\n");
}
