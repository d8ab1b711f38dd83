//! Faults in the middle of a checkpoint: the container keeps running, and its next copy is complete.

use std::fs;
use std::path::Path;

use hedgerow_testkit::{children, process_ids, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::containers::Home;
use crate::memory::MANUAL_COPIES;

/// The process that has this data folder and this word on its command line.
fn process(home: &Path, word: &str) -> Option<u32> {
    let home = format!("{}/", home.display());
    process_ids().find(|id| {
        let line = fs::read_to_string(format!("/proc/{id}/cmdline"));
        line.is_ok_and(|line| line.contains(&home) && line.contains(word))
    })
}

impl Home {
    /// Starts a checkpoint that hangs, so the container stays frozen until CRIU dies. Returns the process id of CRIU.
    fn stall_checkpoint(&self) -> Pid {
        let active = &self.boards[self.active()];
        let script = active.home.join("services/shell/.hedgerow-containers/bundles/shell/still.sh");
        let (text, stalls) = (fs::read_to_string(&script).unwrap(), self.dir.path().join("stalls"));
        // After CRIU has died, the script waits a moment, so that the supervisor cleans up first.
        let wait = format!(
            "[ -e {0} ] || {{ : > {0}; while kill -0 $PPID; do sleep 0.1; done; sleep 0.3; }}\n: > ",
            stalls.display()
        );
        fs::write(script, text.replacen(": > ", &wait, 1)).unwrap();
        let mut waits = self.boards[0].command(&["checkpoint", "shell"]).spawn().unwrap();
        until("CRIU has written the memory", || stalls.exists());
        waits.kill().unwrap();
        waits.wait().unwrap();
        let runc = process(&active.home, "--leave-running").unwrap();
        Pid::from_raw(children(runc)[0].cast_signed()).unwrap()
    }
}

#[test]
fn a_container_outlives_its_criu() {
    let Some(home) = Home::with_cgroup_2("lan", "criu") else { return };
    home.run_shell(MANUAL_COPIES);
    home.eval("word=kept");
    kill_process(home.stall_checkpoint(), Signal::KILL).unwrap();
    home.assert_word(home.active(), "kept");
    home.replicate("later", "true");
    home.assert_word(home.kill_active(), "later");
}

#[test]
fn a_power_cut_in_a_checkpoint_keeps_the_previous_copy() {
    // Under cgroup v1, the frozen container would outlive this test.
    let Some(home) = Home::with_cgroup_2("lan", "criu") else { return };
    home.run_shell(MANUAL_COPIES);
    home.replicate("copied", "true");
    home.eval("word=lost; echo lost > /www/file");
    home.stall_checkpoint();
    let standby = home.kill_active();
    home.assert_word(standby, "copied");
    assert_eq!(home.page(standby, "file"), "", "memory and files are of one moment");
}

#[test]
fn a_full_disk_fails_the_checkpoint_and_corrupts_no_later_one() {
    // The arguments are `PROGRAM --home FOLDER …`, so `$3` is the data folder.
    let mount =
        r#"mkdir -p "$3/services" && mount -t tmpfs -o size=256M none "$3/services" && exec "$@""#;
    let wrapper = ["unshare", "--mount", "sh", "-c", mount, "sh"];
    let Some(home) = Home::with_wrapper("lan", "criu", &wrapper) else { return };
    home.run_shell(MANUAL_COPIES);
    home.replicate("before", "true");
    home.eval("word=kept; more=$(busybox seq 500000)");

    let active = &home.boards[home.active()];
    let agent = active.daemon.as_ref().unwrap().id();
    let filler = format!("/proc/{agent}/root{}/services/filler", active.home.display());
    home.lan.shell(0, &format!("cat /dev/zero > {filler}; truncate -s -1M {filler}"));
    home.boards[0].try_json(&["checkpoint", "shell"]);
    home.until_why(0, "No space left");

    fs::remove_file(filler).unwrap();
    home.assert_word(home.active(), "kept");
    home.replicate("later", "true");
    home.assert_word(home.kill_active(), "later");
}
