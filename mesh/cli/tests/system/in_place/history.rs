//! The history: a service returns to any second.

use hedgerow_sys::clock::unix_now;

use super::*;

const ALONE: &str = "name = 'notes'\ncommand = ['sleep', '1000']\nstate = 'state'\n\
                     place.constraints = ['node.hostname == 1']\n";

/// Runs a script. Returns the next second as `--at` takes it, and the files of that second.
fn change(cluster: &Cluster, board: usize, script: &str) -> (String, Content) {
    write(cluster, board, script);
    let written = unix_now();
    until("the next second begins", || unix_now() > written);
    let time = jiff::Timestamp::from_second(written as i64 + 1).unwrap();
    (time.to_string(), content(&live_folder(cluster, board)))
}

fn until_history_is_open(cluster: &Cluster) {
    until("the history lasts until now", || {
        let listed = cluster.boards[0].states("notes");
        listed["history"][0].get("to").is_some_and(|to| to.is_null())
    });
}

/// Changes that leave more states behind than a board keeps without a history. Bulk data breaks the log once.
fn changes(cluster: &Cluster, board: usize) -> Vec<(String, Content)> {
    let mut seconds = vec![
        change(cluster, board, "echo one | tee word > data; sync word data"),
        change(cluster, board, "echo two >> word; mv data old; sync word ."),
    ];
    write(cluster, board, "dd if=/dev/urandom of=data bs=1M count=6 iflag=fullblock conv=fsync");
    exported(&cluster.boards[0], &[]);

    for number in 0..3 {
        let script = format!("echo {number} | dd of=data bs=1M seek={number} conv=notrunc,fsync");
        seconds.push(change(cluster, board, &script));
        exported(&cluster.boards[0], &[]);
    }
    seconds.push(change(cluster, board, "rm data; echo last > word; sync word ."));
    seconds
}

fn assert_exports(cluster: &Cluster, seconds: &[(String, Content)]) {
    for (time, files) in seconds {
        assert!(exported(&cluster.boards[0], &["--at", time]) == *files, "{time}");
    }
}

#[test]
fn each_second_outlasts_a_takeover_and_its_restore_can_be_undone() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (first, second) = protected(&cluster);
    write(&cluster, first, "touch word; sync word");
    until_history_is_open(&cluster);
    let mut seconds = changes(&cluster, first);
    assert_exports(&cluster, &seconds);

    cluster.cut_power(first);
    until_runs_on(&cluster, second);
    cluster.up(first);
    protected(&cluster);
    seconds.push(change(&cluster, second, "echo later > word; sync word"));
    assert_exports(&cluster, &seconds);

    let archive = cluster.boards[0].home.join("second.tar");
    let export = ["export", "notes", archive.to_str().unwrap(), "--at", &seconds[3].0];
    let [one, again] = [(); 2].map(|()| cluster.boards[0].json(&export)["state"].clone());
    assert_eq!(one, again);

    let preview = cluster.boards[0].json(&["restore", "notes", "--at", &seconds[3].0, "--dry-run"]);
    let paths = ["added", "changed", "removed"].map(|kind| preview[kind][0]["path"].as_str());
    assert_eq!(paths, [Some("data"), Some("word"), None], "{preview}");

    for (time, files) in [&seconds[3], &seconds[6]] {
        cluster.boards[0].json(&["restore", "notes", "--at", time, "--yes"]);
        until_both_have(&cluster, files);
    }
}

#[test]
fn one_board_keeps_each_second_until_the_history_is_turned_off() {
    let Some(mut cluster) = Cluster::with(DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], ALONE)]);
    until_history_is_open(&cluster);
    let seconds = changes(&cluster, 1);

    // The question makes the last second durable.
    until_history_is_open(&cluster);
    cluster.cut_power(1);
    cluster.up(1);
    until_runs_on(&cluster, 1);
    assert_exports(&cluster, &seconds);
    cluster.boards[0].json(&["restore", "notes", "--at", &seconds[3].0]);
    assert!(content(&live_folder(&cluster, 1)) == seconds[3].1);

    let size = |it: &serde_json::Value| it.as_u64().unwrap() >> 20;
    assert_eq!(size(&cluster.boards[0].json(&["volume", "ls"])["volumes"][0]["bytes"]), 6);
    write(&cluster, 1, "rm data; sync .");
    let usage = &cluster.boards[0].json(&["df", "1"])["boards"][0]["instances"][0];
    assert_eq!(size(&usage["data_bytes"]), 0, "{usage}");

    let off = format!("{ALONE}keep_states = {{ hourly = 0, daily = 0, update_days = 0 }}");
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &off)]);
    until("the logs are gone", || !cluster.boards[1].home.join(VOLUME).join("history").exists());
    let refused = cluster.boards[0].try_json(&["restore", "notes", "--at", &seconds[0].0]);
    assert_eq!(refused.code, Some(4), "{refused:?}");
}

#[test]
fn a_restore_names_the_time_in_which_the_agent_has_kept_no_history() {
    let Some(mut cluster) = Cluster::with(DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], ALONE)]);
    until_history_is_open(&cluster);
    let (_, recorded) = change(&cluster, 1, "echo recorded | tee word > data; sync word data");
    until_history_is_open(&cluster);

    // An fsync would wait for the agent.
    cluster.stop_agent(1);
    write(&cluster, 1, "echo missed > word");
    let missed_at = unix_now();
    until("two more seconds have begun", || unix_now() > missed_at + 1);
    let time = jiff::Timestamp::from_second(missed_at as i64 + 2).unwrap().to_string();
    cluster.cut_power(1);
    cluster.up(1);
    until_runs_on(&cluster, 1);
    assert_eq!(fs::read(live_folder(&cluster, 1).join("word")).unwrap(), b"missed\n");
    until("the history continues", || {
        let listed = cluster.boards[0].states("notes");
        listed["history"].as_array().unwrap().iter().any(|period| period["to"].is_null())
    });

    let said = cluster.boards[0].text(&["restore", "notes", "--at", &time, "--yes"]).success();
    assert!(said.err.contains("The history has nothing between"), "{said:?}");
    assert!(content(&live_folder(&cluster, 1)) == recorded);
}

#[test]
fn the_undo_of_a_restore_has_the_last_writes() {
    undo_has_the_last_writes(ALONE, |_| 1);
}

#[test]
fn with_a_standby_the_undo_of_a_restore_has_the_last_writes() {
    let text = ALONE.replace("== 1", "!= 0");
    undo_has_the_last_writes(&text, |cluster| protected(cluster).0);
}

fn undo_has_the_last_writes(service: &str, active: impl Fn(&Cluster) -> usize) {
    let Some(cluster) = Cluster::with(DEFAULT) else { return };
    let script = "while date +%N >> state/ticks; do sync state/ticks; sleep 0.02; done";
    let text = service.replace("['sleep', '1000']", &format!("['sh', '-c', '{script}']"));
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    let active = active(&cluster);
    until_history_is_open(&cluster);
    let (time, _) = change(&cluster, active, "touch word data");
    change(&cluster, active, "touch word");

    let said = cluster.boards[0].text(&["restore", "notes", "--at", &time, "--yes"]).out;
    let undo = said.split_whitespace().skip_while(|word| *word != "--at").nth(1).expect(&said);
    let listed = cluster.boards[0].json(&["prune", "notes", "--dry-run"]);
    let set_aside = Path::new(listed["items"][0]["path"].as_str().unwrap());
    let written = fs::read(set_aside.join("ticks")).unwrap();

    let undo = undo.trim_end_matches(['`', '.']);
    cluster.boards[0].json(&["restore", "notes", "--at", undo, "--yes"]);
    let restored = fs::read(live_folder(&cluster, active).join("ticks")).unwrap();
    // The last line may not have been synced.
    assert!(restored.starts_with(&written[..written.len() - 10]));
}

#[test]
fn one_board_writes_its_history_compressed_and_only_once() {
    let Some(cluster) = Cluster::with(DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], ALONE)]);
    until_history_is_open(&cluster);

    let script =
        "for n in $(seq 40); do yes $n | head -c 50000 | dd of=data conv=notrunc,fsync; done";
    let seconds = [change(&cluster, 1, script)];
    until_history_is_open(&cluster);

    let store = cluster.boards[1].home.join(VOLUME);
    for folder in [store.join("history"), store.with_file_name(".log").join("segments")] {
        let files = fs::read_dir(&folder).unwrap().map(|it| it.unwrap().metadata().unwrap());
        let bytes: u64 = files.map(|it| it.blocks() * 512).sum();
        assert!(bytes < 500_000, "{bytes} bytes in {}", folder.display());
    }
    assert_exports(&cluster, &seconds);
}

#[test]
fn beside_release_0_4_an_export_is_never_too_late_and_the_history_continues_after_the_update() {
    let Some(released) = released(crate::update::RELEASE_0_4) else { return };
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (new, old) = protected(&cluster);
    cluster.cut_power(old);
    cluster.boards[old].json(&["downgrade"]);
    cluster.boards[old].program = released;
    cluster.up(old);

    // The old board is first the standby, and then the active.
    for active in [new, old] {
        assert_eq!(protected(&cluster).0, active);
        let (_, stored) = change(&cluster, active, "echo stored > word; sync word");
        checkpoint(&cluster.boards[0]);
        let (time, exact) = change(&cluster, active, "echo exact > word; sync word");
        change(&cluster, active, "sleep 1; echo late > word; sync word");
        assert!([stored, exact].contains(&exported(&cluster.boards[0], &["--at", &time])));
        cluster.boards[0].json(&["failover", "notes"]);
        until_runs_on(&cluster, new + old - active);
    }

    protected(&cluster);
    cluster.cut_power(old);
    cluster.boards[old].program = HEDGEROW.into();
    cluster.up(old);
    protected(&cluster);
    write(&cluster, new, "touch word; sync word");
    until("a board has a history until now", || {
        let listed = cluster.boards[0].states("notes");
        listed["history"].as_array().unwrap().iter().any(|period| period["to"].is_null())
    });
    assert_exports(&cluster, &changes(&cluster, new));
}
