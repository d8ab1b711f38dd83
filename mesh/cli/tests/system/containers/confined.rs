//! What the kernel refuses a container, and that a frozen container dies.

use std::fs;

use hedgerow_testkit::until;
use rustix::process::Signal;
use serde_json::Value;

use super::shells::Shells;

#[test]
fn a_container_has_the_system_calls_and_the_masks_of_docker_unless_its_file_says_otherwise() {
    let Some(shells) = Shells::new(1, "") else { return };
    let all = [
        ("plain", "", ""),
        ("admin", "", "cap_add: [SYS_ADMIN]"),
        ("open", "", "security_opt: ['seccomp:unconfined']"),
        ("bare", "", "security_opt: ['seccomp=unconfined', 'systempaths=unconfined']"),
        ("mighty", "", "privileged: true"),
    ];
    shells.try_run("rights", &all, &[]).json();
    let line = "grep -q Seccomp:.2 /proc/self/status && echo filtered
        busybox unshare -U busybox true 2>/dev/null && echo namespaces
        [ -c /proc/interrupts ] && echo masked
        grep -q ' /proc/sys proc ro' /proc/mounts && echo read-only";
    let seen = |name| shells.inside(name, line).replace('\n', " ");
    assert_eq!(seen("plain"), "filtered masked read-only ");
    assert_eq!(seen("admin"), "filtered namespaces masked read-only ");
    // A container inherits any seccomp filter of the test process.
    if fs::read_to_string("/proc/self/status").unwrap().contains("Seccomp:\t0") {
        assert_eq!(seen("open"), "namespaces masked read-only ");
        assert_eq!(seen("bare"), "namespaces ");
        assert_eq!(seen("mighty"), "namespaces ");
    }
}

#[test]
fn a_sync_of_a_volume_in_a_container_waits_like_an_fsync() {
    let Some(shells) = Shells::new(2, "") else { return };
    shells.write("saver", &[("saver", "'named:/data'", "")]);
    let file = shells.path("saver/compose.yaml");
    let text = fs::read_to_string(&file).unwrap() + "x-hedgerow: {replicate: {fsync: strict}}\n";
    fs::write(file, text).unwrap();
    hedgerow_testkit::finish(shells.command_run("saver", &[]), "").json();
    shells.until("saver", "it is protected", |it| it["fsync"] == "protected");

    let standby =
        &shells.boards[hedgerow_testkit::board_number(&shells.service("saver")["standby"])];
    let save =
        "(echo kept > /data/note; busybox sync -f /data && echo > /talk/saved) > /dev/null 2>&1 &";
    standby.signal(Signal::STOP);
    shells.inside("saver", &format!("{save} sleep 1; busybox sync -f /proc"));
    assert!(!shells.path("talk/saved").exists());
    standby.signal(Signal::CONT);
    until("the sync returns", || shells.path("talk/saved").exists());
}

#[test]
fn a_frozen_container_dies_on_a_board_with_only_cgroup_v1() {
    const FREEZER: &str = "/sys/fs/cgroup/freezer";
    if !fs::exists(FREEZER).unwrap() {
        return hedgerow_testkit::skip("this computer does not have cgroup v1");
    }
    let Some(shells) = Shells::new(1, "umount -a -l -t cgroup2") else { return };
    shells.try_run("cold", &[("cold", "", "")], &[]).json();
    let config = shells.folder_of("cold").join(".hedgerow-containers/bundles/cold/config.json");
    // This is how a killed CRIU leaves a container.
    let dies_frozen = |kill: &dyn Fn()| {
        shells.inside("cold", "true");
        let config: Value = serde_json::from_slice(&fs::read(&config).unwrap()).unwrap();
        let group = format!("{FREEZER}{}", config["linux"]["cgroupsPath"].as_str().unwrap());
        let tasks = || fs::read_to_string(format!("{group}/tasks")).unwrap_or_default();
        fs::write(format!("{group}/freezer.state"), "FROZEN").unwrap();
        assert_ne!(tasks(), "");
        kill();
        until("the container is dead", || tasks().is_empty());
    };
    dies_frozen(&|| shells.kill_shim("cold"));
    // Without its agent, the shim ends the service with the lease.
    dies_frozen(&|| shells.boards[0].signal(Signal::KILL));
}
