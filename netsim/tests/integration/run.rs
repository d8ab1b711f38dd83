//! `netsim run`: roles, ranges of seeds, JSON, downtime and topics.

use std::path::Path;
use std::process::Command;

use hedgerow_netsim::plan::Plan;
use hedgerow_netsim::swarm::Family;
use hedgerow_netsim::time::SECOND;
use hedgerow_netsim::{campaign, figures, scenario};
use hedgerow_testkit::rounds;
use serde_json::Value;

fn json(arguments: &[&str]) -> Vec<Value> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_netsim"));
    let output = command.args(["run", "--json"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn plan(services: &[&str], fault: &str) -> Result<Plan, String> {
    let mut text = format!("about = 'x'\nnodes = 5\nhorizon = '35s'\nfault = [{{ {fault} }}]\n");
    text.extend(services.iter().map(|it| format!("[[service]]\nname = '{it}'\nat = '15s'\n")));
    scenario::parse(Path::new("x.toml"), &text).map_err(|error| error.to_string())
}

#[test]
#[ignore = "exhaustive"]
fn each_seed_prints_its_downtime() {
    let runs = json(&["roles", "--seeds", "3..5"]);
    assert_eq!(Vec::from_iter(runs.iter().map(|it| it["seed"].clone())), [3, 4]);
    for run in runs {
        let longest = run["downtime"]["kv"]["longest_s"].as_f64().unwrap();
        assert!((1.0..14.0).contains(&longest), "{run}");
    }
}

#[test]
fn a_role_gives_the_same_run_as_its_board_also_from_a_replay_line() {
    let cases = [
        ("do = 'sick-disk', how = 'full', node = X", "'active'", "4"),
        ("do = 'delay', ms = 300, from = [1, X], to = [4]", "'standby of kv'", "2"),
        ("do = 'replay', node = X, to = 1", "'master'", "0"),
    ];
    for (fault, role, board) in cases.into_iter().take(rounds(1, usize::MAX)) {
        let [by_role, by_number] = [role, board].map(|it| {
            let plan = plan(&["kv"], &format!("at = '30s', {}", fault.replace('X', it))).unwrap();
            campaign::run(&scenario::parse_line(&scenario::line(&plan)).unwrap(), None).trace
        });
        assert_eq!(by_role, by_number, "{role}");
    }
}

#[test]
fn a_wrong_role_is_explained() {
    for (services, role, expected) in [
        (&["kv"][..], "'activ'", "x.toml:4:45: `activ` is not a board"),
        (&["kv"], "'active of kw'", "did you mean `kv`?"),
        (&["a", "b"], "'standby'", "as in \"standby of a\""),
        (&[], "'active'", "there is no [[service]]"),
        (&[], "1024", "there is no board 1024"),
    ] {
        let error = plan(services, &format!("at = '1s', do = 'crash', node = {role}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let early = plan(&["kv"], "at = '1s', do = 'crash', node = 'active'").unwrap();
    assert_eq!(campaign::run(&early, None).findings[0].rule, "roles-are-filled");
}

#[test]
fn an_outage_at_the_end_counts() {
    let plan = plan(&["kv"], "at = '30s', do = 'blackout', nodes = ['active', 'standby']").unwrap();
    let downtime = figures::run(&plan, None).1.downtime["kv"];
    assert_eq!((downtime.outages, downtime.total, downtime.is_down), (1, 5 * SECOND, true));
}

#[test]
#[ignore = "exhaustive"]
fn topics_keep_their_rules_under_faults() {
    let run = &json(&["topics"])[0];
    let count = |name: &str| run["topics"][name].as_u64().unwrap();
    assert!(count("delivered") > 1000 && count("missed") > 0 && count("held_back") > 0, "{run}");
    assert!(run["settled_after_s"].is_number(), "the last gaps were not checked");
}

#[test]
#[ignore = "exhaustive"]
fn topics_keep_their_rules_under_random_faults() {
    for seed in 0..6 {
        assert_eq!(campaign::run(&Family::Topics.plan(seed, 5), None).findings, [], "{seed}");
    }
}
