//! Files that a service saves again and again, as a whole and by a rename.

use hedgerow_testkit::Lan;

use super::*;

#[test]
fn a_file_that_is_saved_again_costs_little_traffic_and_survives_a_takeover() {
    let Some(lan) = Lan::new(1) else { return };
    lan.go_to(0);
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);

    // The short file travels in the log, and the long one in states.
    for (name, rows) in [("word", 10_000), ("data", 80_000)] {
        write(&cluster, active, &save(name, rows, 0));
        cluster.boards[0].sync_standby("notes");

        // The boards also talk about other things, so the cheapest save is the most exact one.
        let costs = (1..=4).map(|version| {
            write(&cluster, active, &save("../next", rows, version));
            let before = loopback_bytes();
            write(&cluster, active, &format!("cat ../next > tmp; sync tmp; mv tmp {name}; sync ."));
            loopback_bytes() - before
        });
        let cost = costs.min().unwrap();
        let size = fs::metadata(live_folder(&cluster, active).join(name)).unwrap().len();
        println!("saved: {size} bytes, on the link: {cost} bytes");
        assert!(cost < size / 20, "compression alone gives about a third");
    }

    write(&cluster, active, &save("word", 10_000, 5));
    let saved = content(&live_folder(&cluster, active));
    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert!(content(&live_folder(&cluster, standby)) == saved);
}

/// A script that saves a JSON file. Each version changes the length of five more values.
fn save(path: &str, rows: u32, version: u32) -> String {
    let program = format!(
        "import json, random
random.seed({rows})
rows = [{{'id': n, 'value': random.random(), 'on': True}} for n in range({rows})]
for _ in range(5 * {version}): random.choice(rows)['value'] = 0
print(json.dumps(rows))"
    );
    format!("python3 -c \"{program}\" > {path}.new; sync {path}.new; mv {path}.new {path}; sync .")
}

/// The traffic of all boards in this thread's network namespace, with its headers.
fn loopback_bytes() -> u64 {
    let table = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let counts = table.lines().find_map(|line| line.trim().strip_prefix("lo:")).unwrap();
    counts.split_whitespace().next().unwrap().parse().unwrap()
}
