//! `hedgerow delta` on files and folders, and the compression level (`effort`) of deltas in `status`.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Outcome, TempDir, finish, temp_dir, until};

use crate::harness::boards::founder_and_guest;
use crate::harness::program::{assert_fits_screen, hedgerow, mode};

/// Two versions of a folder, and a copy of the old one with other times and permissions.
fn versions() -> TempDir {
    let dir = temp_dir();
    shell(
        &dir,
        "mkdir -p old/lib; seq 100000 >old/lib/data; echo gone >old/gone; ln old/gone old/twin
         cp -r old copy; chmod -R go= copy; touch -d 2001-01-01 copy/gone
         mkdir -p new/empty; (echo first; seq 100000) >new/moved; chmod 4750 new/moved
         ln -s moved new/link; truncate -s 1M new/holes; touch new/nothing",
    );
    dir
}

fn shell(dir: &TempDir, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(dir.path()).status();
    assert!(status.unwrap().success(), "{script}");
}

fn delta(dir: &TempDir, args: &str) -> Outcome {
    let mut command = hedgerow();
    command.arg("delta").args(args.split(' ')).current_dir(dir.path());
    finish(command, "")
}

#[test]
fn a_delta_turns_any_copy_of_the_old_files_into_the_new_ones() {
    let dir = versions();
    let made = delta(&dir, "make old new -o d --output json").json();
    assert!(made["delta_bytes"].as_u64().unwrap() < 500, "{made}");
    assert_eq!(delta(&dir, "inspect d -o json").json(), made);
    assert_fits_screen(&delta(&dir, "inspect d").out);
    delta(&dir, "-o json apply copy d -o out").json();
    assert_eq!(mode(&dir.path().join("out/moved")), 0o750);

    delta(&dir, "make old/lib/data new/moved -o f --effort smallest");
    delta(&dir, "apply copy/lib/data f -o file");
    shell(&dir, "diff -r --no-dereference new out; cmp new/moved file; test ! -u file");
}

#[test]
fn a_refusal_says_why_and_leaves_nothing_behind() {
    let dir = versions();
    let json = |args: &str| delta(&dir, &format!("{args} --output json"));
    json("make old new -o d").json();
    json("make old new -o d").failure(1, "exists");
    json("apply old d -o new").failure(1, "exists");
    json("apply new d -o out").failure(1, "other-old");
    json("apply missing d -o out").failure(4, "not-found");
    json("inspect new/moved").failure(1, "delta-damaged");
    let intact = fs::read(dir.path().join("d")).unwrap();
    let frame = 4 + usize::from(intact[0]);
    for at in [0, 5, 40, frame, frame + 3, frame + 20, intact.len() - 1] {
        let mut flipped = intact.clone();
        flipped[at] ^= 16;
        for bad in [&flipped, &intact[..at]] {
            fs::write(dir.path().join("d"), bad).unwrap();
            for args in ["inspect d", "apply old d -o out"] {
                let why = json(args).failure(1, "delta-damaged");
                assert!(
                    why.contains(&format!("at byte {}", if at < frame { 0 } else { frame })),
                    "{why}"
                );
            }
        }
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
}

#[test]
fn status_shows_the_effort_with_the_measured_link_and_processor() {
    let (founder, guest) = founder_and_guest();
    let file = founder.home.join("noise.toml");
    let script = "head -c 2000000 /dev/urandom >state/data; exec sleep 100";
    fs::write(
        &file,
        format!("name = 'noise'\nstate = 'state'\ncommand = ['/bin/sh', '-c', '{script}']\n"),
    )
    .unwrap();
    founder.json(&["run", file.to_str().unwrap()]);
    until("the active has measured its link", || {
        [&founder, &guest].iter().any(|board| {
            let text = board.text(&["status", "-v"]).out;
            assert_fits_screen(&text);
            text.contains("Mbit/s") && board.status().unwrap()["deltas"][0]["instance"] == "noise"
        })
    });
}
