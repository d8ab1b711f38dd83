//! Services that scale: under constant load, with a master that dies at each step of a retirement, and under random faults.

use std::path::Path;

use hedgerow_netsim::swarm::{self, Schedule};
use hedgerow_netsim::{campaign, scenario};

fn assert_passes(about: &str, text: &str) {
    let text = format!("about = \"{about}\"\nstates = \"names\"\n{text}");
    let plan = scenario::parse(Path::new("made.toml"), &text).unwrap_or_else(|it| panic!("{it}"));
    assert_eq!(campaign::run(&plan, None).findings, [], "{about}");
}

#[test]
#[ignore = "exhaustive"]
fn a_constant_load_reverses_scaling_once_at_most_in_ten_minutes() {
    for percent in (0..=100).step_by(5) {
        // A load of 100 % saturates four instances. Every second run begins with too many instances.
        let (cpu, replicas) = (4 * percent, if percent % 10 == 0 { 1 } else { 4 });
        let text = format!(
            r#"nodes = 5
            horizon = "620s"
            service = [{{ name = "web", at = "15s", replicas = {replicas}, scale = {{ max = 4, cpu = [[0, {cpu}]], noise = 5 }} }}]
            expect = [{{ by = "619s", that = "reversals", service = "web", at-most = 1 }}]"#
        );
        assert_passes(&format!("{percent} %"), &text);
    }
}

#[test]
#[ignore = "exhaustive"]
fn a_shard_retires_whenever_the_master_or_a_board_of_a_shard_dies() {
    // Without a fault, the retirement begins at about 26 s, and the row of the placement table is gone at about 36 s.
    for (node, second) in (0..3).flat_map(|node| (24..=38).map(move |second| (node, second))) {
        let text = format!(
            r#"nodes = 4
            horizon = "110s"
            service = [{{ name = "db", at = "15s", shards = 2, scale = {{ max = 2, shrink-after = 4, retire = 4 }} }}]
            fault = [{{ at = "{second}s", do = "power-cut", node = {node}, for = "40s" }}]
            expect = [{{ by = "109s", that = "running", service = "db", count = 1 }}]"#
        );
        assert_passes(&format!("n{node} dies at {second} s"), &text);
    }
}

#[test]
#[ignore = "exhaustive"]
fn services_that_scale_survive_random_faults() {
    // With seed 86, the first shard never runs, so only its siblings show that it is not a replica.
    for (seed, boards) in (0..8).map(|seed| (seed, 5)).chain([(86, 4)]) {
        let outcome = campaign::run(&swarm::plan(seed, boards, Schedule::Scale), None);
        assert_eq!(outcome.findings, [], "seed {seed}");
    }
}
