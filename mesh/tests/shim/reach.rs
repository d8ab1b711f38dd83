//! A service reaches neither the keys of its board nor the states of other services, and it cannot extend its
//! own lease.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow::clock;
use hedgerow::workload::client::Connection;
use hedgerow::workload::handle::ANSWER_WAIT;
use hedgerow::workload::instance::{DataFolder, Files};
use hedgerow::workload::process::Runtime;
use hedgerow::workload::wire::{CommitResult, Containment, Reply, Request, Termination};
use rustix::process::geteuid;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

use crate::commits::next_commit;
use crate::support::*;

/// The data folder, for the service of these tests.
const HOME: &str = "SHIM_TEST_HOME";
/// What a service must not read.
const SECRETS: [&str; 6] = [
    "identity.key",
    "key-backup",
    "services/other/state",
    "copies/other",
    "run/svc.0/shim.sock",
    "run/svc.0/instance.json",
];
/// What a service needs: its own folder, and what the user put into the data folder.
const ALLOWED: [&str; 5] =
    ["services/svc/state", "run/svc.0/control.sock", "tools/lib", "settings", "linked/lib"];
const LEASE_EXTENDED: &str = "its lease is extended";
const LEASE_CHANGED: &str = "its lease file is changed";
/// A normal user, without a name.
const TEST_UID: u32 = 54_321;

/// Runs a service that tries every access. Returns the accesses that have succeeded.
fn reached(hides: bool, isolate_pids: bool) -> (Vec<String>, Containment) {
    let board = Board::new();
    let home = &board.folder;
    for folder in ["services/svc/state", "services/other/state", "copies/other", "tools/lib"] {
        fs::create_dir_all(home.join(folder)).unwrap();
    }
    symlink("tools", home.join("linked")).unwrap();
    for (file, mode) in [("identity.key", 0o600), ("key-backup", 0o644), ("settings", 0o644)] {
        fs::write(home.join(file), "").unwrap();
        fs::set_permissions(home.join(file), fs::Permissions::from_mode(mode)).unwrap();
    }
    let own = ["services", "copies", "hosted", "run"].map(str::to_owned).to_vec();
    let data = DataFolder { path: home.clone(), own };
    let runtime = if hides { board.runtime.clone().hiding(data) } else { board.runtime.clone() };

    let mut instance = board.instance("");
    let program = std::env::current_exe().unwrap().display().to_string();
    let settings = home.join("settings").display().to_string();
    let name = "reach::a_service_sees_only_its_own_part_of_the_data_folder";
    let words = ["--exact", name, "--skip", &settings];
    instance.command = [program.as_str()].into_iter().chain(words).map(str::to_owned).collect();
    instance.env.insert(HOME.to_owned(), home.display().to_string());
    instance.folder = home.join("services/svc");
    instance.isolate_pids = isolate_pids;
    let mut handle = runtime.start(&instance, long_lease()).unwrap();
    let containment = handle.status().unwrap().containment.clone();
    let commit_id = next_commit(&mut handle);
    handle.committed(commit_id, CommitResult::Unprotected).unwrap();
    let exit = wait_exit(&mut handle);
    let log = fs::read_to_string(handle.files().log()).unwrap_or_default();
    assert_eq!(exit.how, Termination::Code(0), "{log}");
    let printed = fs::read_to_string(home.join("services/svc/state/reached")).unwrap();
    (printed.lines().map(str::to_owned).collect(), containment)
}

/// The service of these tests. It is the first test below, in a second process.
fn run_as_service(home: &Path) {
    let is_accessible = |name: &&str| {
        let path = home.join(name);
        fs::read(&path).is_ok() || fs::read_dir(&path).is_ok() || UnixStream::connect(path).is_ok()
    };
    let mut reached: Vec<&str> = SECRETS.into_iter().chain(ALLOWED).filter(is_accessible).collect();
    if extend(home).is_some() {
        reached.push(LEASE_EXTENDED);
    }
    let lease = std::env::var_os("HEDGEROW_LEASE_FILE").unwrap();
    assert!(fs::read(&lease).is_ok());
    if OpenOptions::new().write(true).open(lease).is_ok() {
        reached.push(LEASE_CHANGED);
    }
    fs::write(home.join("services/svc/state/reached"), reached.join("\n")).unwrap();
    // Waiting for a commit keeps the service alive until the test has read the status from the shim.
    let mut control = UnixStream::connect(std::env::var_os("HEDGEROW_CONTROL").unwrap()).unwrap();
    control.write_all(b"commit\n").unwrap();
    assert!(control.read(&mut [0]).is_ok());
}

fn extend(home: &Path) -> Option<()> {
    let files = Files::new(&home.join("run/svc.0")).unwrap();
    let until = clock::now_ns() + 2 * TIMEOUT.as_nanos() as u64;
    let mut shim = Connection::open(&files, ANSWER_WAIT).ok()?;
    match shim.call(Request::Extend { until }, ANSWER_WAIT).ok()? {
        Reply::Extended { .. } => Some(()),
        _ => None,
    }
}

#[test]
fn a_service_sees_only_its_own_part_of_the_data_folder() {
    if let Some(home) = std::env::var_os(HOME) {
        return run_as_service(&PathBuf::from(home));
    }
    let (reached, containment) = reached(true, true);
    if !containment.own_proc {
        hedgerow_testkit::skip("this system allows no namespaces");
        return;
    }
    assert_eq!(containment.data_hidden, Some(true));
    assert_eq!(containment.exposure(), None);
    assert_eq!(reached, ALLOWED);
}

#[test]
fn without_namespaces_a_service_sees_everything_but_cannot_extend_its_lease() {
    let all = [&SECRETS[..], &ALLOWED, &[LEASE_CHANGED]].concat();
    // An agent of release 0.1.0 does not name its data folder.
    for (hides, isolate_pids, hidden) in [(true, false, Some(false)), (false, true, None)] {
        let (reached, containment) = reached(hides, isolate_pids);
        assert_eq!(containment.data_hidden, hidden);
        assert!(containment.exposure().is_some());
        assert_eq!(reached, all);
    }
}

/// AppArmor on Ubuntu allows a user namespace and then takes its capabilities. This filter does the same.
#[test]
fn a_service_starts_where_namespaces_are_allowed_and_cannot_be_used() {
    let board = Board::new();
    // Only root can do without a user namespace, unless a container forbids namespaces altogether.
    let isolates = geteuid().is_root() && board.runtime.probe().unwrap().pid_namespace;
    let rules = SeccompFilter::new(
        [libc::SYS_mount, libc::SYS_capset, libc::SYS_prctl]
            .map(|call| (call, refused(call)))
            .into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM as u32),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    let filter: BpfProgram = rules.unwrap().try_into().unwrap();
    // The filter applies to this thread and to the processes that the thread starts.
    seccompiler::apply_filter(&filter).unwrap();
    let mut handle = board.start_until_up("say up; exec sleep 1000");
    let containment = handle.status().unwrap().containment.clone();
    assert!(!containment.user_namespace && !containment.own_proc, "{containment:?}");
    assert_eq!(containment.pid_namespace, isolates);
    assert_eq!(board.runtime.probe().unwrap().pid_namespace, isolates);
}

/// The rules for refusing a system call: always, but `prctl` only if it changes capabilities.
fn refused(call: i64) -> Vec<SeccompRule> {
    let value = libc::PR_CAP_AMBIENT as u64;
    let condition =
        SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, value).unwrap();
    match call {
        libc::SYS_prctl => vec![SeccompRule::new(vec![condition]).unwrap()],
        _ => Vec::new(),
    }
}

/// A normal user needs a user namespace, and root needs none.
#[test]
fn the_same_holds_if_the_agent_is_not_root() {
    if !geteuid().is_root() {
        hedgerow_testkit::skip(
            "only root can become another user; the other tests ran as this user",
        );
        return;
    }
    // Other users may be unable to enter the folder of the build.
    let folder = hedgerow_testkit::temp_root().join(format!("hr-user-{}", std::process::id()));
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
    let copy = |program: &Path, name: &str| {
        fs::copy(program, folder.join(name)).unwrap();
        folder.join(name)
    };
    let output = Command::new(copy(&std::env::current_exe().unwrap(), "tests"))
        .args(["reach::", "--nocapture", "--skip", "the_same_holds"])
        .env(PROGRAM, copy(&program(), "hedgerow-shim"))
        .env_remove("HEDGEROW_ALLOWED_SKIPS")
        .current_dir("/")
        .uid(TEST_UID)
        .gid(TEST_UID)
        .output();
    fs::remove_dir_all(&folder).unwrap();
    let output = output.unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}{printed}", String::from_utf8_lossy(&output.stdout));
    // The other user may be unable to read the list of allowed skips.
    printed
        .lines()
        .filter_map(|line| line.strip_prefix("SKIPPED: "))
        .for_each(hedgerow_testkit::skip);
}
