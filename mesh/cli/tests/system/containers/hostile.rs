//! A container, or the board that ran the container before, replaces the container's files with links, pipes and
//! devices.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use hedgerow_testkit::finish;

use super::shells::Shells;

/// A folder of the board that no container may reach, with the files that Hedgerow might look for.
struct Outside(PathBuf);

impl Outside {
    const FILES: [&str; 3] = [".whole", "file", "image"];

    fn new(shells: &Shells) -> Self {
        let folder = shells.folder("outside");
        Self::FILES.iter().for_each(|name| fs::write(folder.join(name), "private").unwrap());
        Self(folder)
    }

    /// Shell lines that put a link, a pipe or a device (`/dev/null`) at a path.
    fn swaps(&self, path: &str, link_to: &str) -> [(&'static str, String); 3] {
        let link = format!("ln -s {}", self.0.join(link_to).display());
        [("link", link, ""), ("pipe", "mkfifo".into(), ""), ("device", "mknod".into(), "c 1 3")]
            .map(|(kind, make, rest)| {
                (kind, format!("busybox rm -rf {path}; busybox {make} {path} {rest}"))
            })
    }

    fn assert_untouched(&self) {
        assert_eq!(fs::read_dir(&self.0).unwrap().count(), Self::FILES.len());
        for name in Self::FILES {
            assert_eq!(fs::read_to_string(self.0.join(name)).unwrap(), "private");
        }
    }
}

#[test]
fn a_container_that_swaps_its_files_gets_nothing_of_its_boards() {
    let Some(shells) = Shells::new(3, "") else { return };
    let outside = Outside::new(&shells);
    let run = |text: &str| {
        for name in ["link", "pipe", "device"] {
            fs::write(shells.folder("swap/conf").join(name), text).unwrap();
        }
        let all = [
            ("swap", "'./conf:/conf', 'named:/data', 'plain:/data/in/plain'", ""),
            ("beside", "'named:/data'", ""),
        ];
        shells.try_run("swap", &all, &["--keep", "disk", "--set-aside"]).json();
    };
    run("first ");
    for (kind, line) in outside.swaps("/conf/$kind", "file") {
        assert_eq!(shells.inside("swap", &format!("kind={kind}; {line}")), "");
    }
    // If the board followed this link, it would make the mount point in its own folder.
    let to = outside.0.display();
    let line = format!(
        "mv /data/in /data/old; busybox ln -s {to} /data/in; touch /data/old/plain/kept; again"
    );
    assert_eq!(shells.inside("swap", &line), "");
    let check = |texts: &str| {
        assert_eq!(
            shells.inside("swap", "ls /data/in/ /data/in/plain"),
            "/data/in/:\nplain\n\n/data/in/plain:\nkept\n"
        );
        assert_eq!(
            shells.inside("swap", "for it in /conf/*; do [ -f $it ] && cat $it; done"),
            texts
        );
        assert_eq!(shells.inside("beside", "echo thawed"), "thawed\n");
        outside.assert_untouched();
    };
    check("");
    let etc = format!(
        "mv /etc /etc.old; busybox mkdir /new; busybox ln -s {to}/file /new/hosts; busybox mkfifo /new/resolv.conf; mv /new /etc"
    );
    shells.inside("swap", &etc);
    run("edited ");
    check("edited edited edited ");
    shells.fail_over("swap");
    check("edited edited edited ");
}

#[test]
fn a_container_that_swaps_what_its_start_needs_is_refused_and_nothing_hangs() {
    let Some(shells) = Shells::new(1, "") else { return };
    let outside = Outside::new(&shells);
    let mut rounds = Vec::new();
    for (kind, line) in outside.swaps("/data/inner", "") {
        rounds.push((format!("source-{kind}"), line, "volumes/data/inner: it is"));
    }
    for (kind, line) in outside.swaps("/etc/passwd", "file") {
        rounds.push((format!("passwd-{kind}"), line, "its /etc/passwd is not a plain file"));
    }
    let [(_, link), ..] = outside.swaps("/board/board-link", "");
    rounds.push(("board-link".into(), link, "so no link may lead out of it"));
    let to_kernel = "mv /data/in /data/old; busybox ln -s / /data/in".to_owned();
    rounds.push(("target".into(), to_kernel, "a link in the container leads it to /dev"));
    for (name, line, why) in &rounds {
        shells.folder(&format!("{name}/data/inner"));
        shells.folder(&format!("board/{name}"));
        let volumes = format!(
            "'./data:/data', './data/inner:/inner', 'plain:/data/in/dev', 'HERE/board:/board', 'HERE/board/{name}:/own'"
        );
        shells.try_run(name, &[(name, &volumes, "")], &["--keep", "disk"]).json();
        assert_eq!(shells.inside(name, &format!("{line}; again")), "");
        shells.until_why(name, why);
        shells.stop(name);
    }
    outside.assert_untouched();
}

#[test]
fn links_in_the_state_that_another_board_has_sent_are_not_followed() {
    let Some(shells) = Shells::new(1, "") else { return };
    let outside = Outside::new(&shells);
    fs::write(shells.folder("sent/conf").join("text"), "text").unwrap();
    shells.try_run("sent", &[("sent", "'./conf:/conf'", "")], &["--keep", "disk"]).json();
    let state = shells.folder_of("sent").join("volumes");
    let stops_with_link = |path: &Path| {
        shells.stop("sent");
        // Without the dot, the folder would count as a volume that no container mounts.
        let aside = state.join(".aside");
        let _ = fs::rename(path, &aside);
        symlink(&outside.0, path).unwrap();
        aside
    };

    let recorded =
        format!(r#"{{"conf/{}{}/file": "private"}}"#, "../".repeat(20), outside.0.display());
    fs::write(state.join(".hedgerow-files.json"), recorded).unwrap();
    stops_with_link(&state.join(".hedgerow-memory"));
    finish(shells.command_run("sent", &["--keep", "disk"]), "").json();
    assert_eq!(shells.inside("sent", "cat /conf/text"), "text");
    outside.assert_untouched();
    for (path, why) in [
        (".hedgerow-layers/sent/upper", ".hedgerow-layers/sent: it is a link"),
        (".hedgerow-seeds", "cannot import the volume conf: it is a link"),
        (".hedgerow-layers", ".hedgerow-layers/sent: it is a link"),
    ] {
        let aside = stops_with_link(&state.join(path));
        shells.fails_to_run("sent", &["--keep", "disk"], why);
        outside.assert_untouched();
        fs::remove_file(state.join(path)).unwrap();
        fs::rename(aside, state.join(path)).unwrap();
    }
}
