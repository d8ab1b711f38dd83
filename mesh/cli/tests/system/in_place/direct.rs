//! Commits on the direct link from the file server to the standby.

use super::*;

/// Each of these overwrites is a commit.
const COMMITS: &str = "dd if=/dev/urandom of=data bs=2k count=100 conv=notrunc oflag=dsync";

fn has_link(cluster: &Cluster, board: usize) -> bool {
    let processes = cluster.processes(board).into_iter();
    let mut threads = processes.flat_map(|id| fs::read_dir(format!("/proc/{id}/task"))).flatten();
    threads.any(|thread| {
        let name = thread.and_then(|it| fs::read_to_string(it.path().join("comm")));
        name.is_ok_and(|name| name == "hedgerow-direct\n")
    })
}

fn commit_until_linked(cluster: &Cluster, active: usize, standby: usize) {
    until("the commits have a direct link", || {
        write(cluster, active, COMMITS);
        has_link(cluster, standby)
    });
    write(cluster, active, COMMITS);
}

#[test]
fn a_takeover_has_the_commits_of_a_direct_link_also_after_a_state() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    commit_until_linked(&cluster, active, standby);
    checkpoint(&cluster.boards[0]);
    commit_until_linked(&cluster, active, standby);
    let last = content(&live_folder(&cluster, active));

    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert!(content(&live_folder(&cluster, standby)) == last);
    assert!(!has_link(&cluster, standby));
}

#[test]
fn a_standby_that_returns_gets_a_link_again() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    commit_until_linked(&cluster, active, standby);
    cluster.cut_power(standby);
    cluster.up(standby);
    commit_until_linked(&cluster, active, standby);
    let last = content(&live_folder(&cluster, active));

    assert_eq!(protected(&cluster), (active, standby));
    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert!(content(&live_folder(&cluster, standby)) == last);
}
