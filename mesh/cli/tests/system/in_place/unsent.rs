//! The writes that a takeover leaves on the former active.

use super::*;

#[test]
fn a_former_active_that_is_the_standby_keeps_them() {
    for environment in [DEFAULT, NEVER] {
        let Some(mut cluster) = with_notes(environment) else { return };
        let (former, unsent) = take_over_without_a_write(&mut cluster);
        cluster.up(former);

        let state = until_kept(&cluster);
        assert_eq!(protected(&cluster).1, former);
        assert_restores(&cluster, &state, &unsent);
    }
}

#[test]
fn a_former_active_without_a_role_keeps_them_across_moves() {
    for environment in [DEFAULT, NEVER] {
        let Some(mut cluster) = Cluster::with(environment) else { return };
        let anywhere = NOTES.replace("place.constraints", "# place.constraints");
        cluster.boards[0].json(&["run", &file(&cluster.boards[0], &anywhere), "--drill", "off"]);
        let (former, unsent) = take_over_without_a_write(&mut cluster);
        until("the third board is the standby", || protected(&cluster).1 != former);
        cluster.up(former);
        let state = until_kept(&cluster);

        // After this move, the node of the former active has no use for its states.
        let (active, standby) = protected(&cluster);
        cluster.boards[0].json(&["failover", "notes", "--to", &standby.to_string()]);
        until("the boards have swapped their roles", || protected(&cluster) == (standby, active));
        assert_eq!(until_kept(&cluster), state, "a move leaves no such state");
        assert_restores(&cluster, &state, &unsent);

        cluster.boards[0].json(&["rm", "notes"]);
        let store = cluster.boards[former].home.join("copies/notes.0");
        until("its store is gone", || !store.exists());
    }
}

/// Returns the former active, which is off, and its files.
fn take_over_without_a_write(cluster: &mut Cluster) -> (usize, Content) {
    let (active, standby) = protected(cluster);
    write(cluster, active, "echo old | tee word > data; sync word data .");
    let sent = content(&live_folder(cluster, active));

    cluster.cut_power(standby);
    write(cluster, active, "echo unsent > word");
    let unsent = content(&live_folder(cluster, active));
    cluster.cut_power(active);
    cluster.up(standby);

    until_runs_on(cluster, standby);
    assert!(content(&live_folder(cluster, standby)) == sent);
    (active, unsent)
}

/// Waits until exactly one state from before a takeover is listed, and returns its name.
fn until_kept(cluster: &Cluster) -> String {
    let mut name = None;
    until("the former active has kept its data", || {
        let listed = cluster.boards[0].try_json(&["states", "notes"]).out;
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap_or_default();
        if let Some([state]) = listed["before_takeovers"].as_array().map(Vec::as_slice) {
            name = state["state"].as_str().map(str::to_owned);
        }
        name.is_some()
    });
    name.unwrap()
}

fn assert_restores(cluster: &Cluster, state: &str, unsent: &Content) {
    assert!(cluster.boards[0].text(&["states", "notes"]).out.contains(state));
    assert!(exported(&cluster.boards[0], &["--at", state]) == *unsent);

    cluster.boards[0].json(&["restore", "notes", "--at", state]);
    assert!(content(&live_folder(cluster, protected(cluster).0)) == *unsent);
}
