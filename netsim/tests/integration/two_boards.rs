//! Power cuts while the only vote of two boards moves (rule `vote-moves-first`).

use std::path::Path;

use hedgerow_netsim::{campaign, scenario};
use hedgerow_testkit::rounds;

const STEPS: [&str; 11] = [
    "n0 writes Table",
    "n1 writes Table",
    "n1 sends Signs",
    "n0 writes Voters",
    "n0 writes Term",
    "n0 sends Handover",
    "n1 writes Term",
    "n1 sends App",
    "n0 sends Signs",
    "n1 gets Signs",
    "n0 writes Released",
];

#[test]
fn a_power_cut_at_any_step_of_the_move_needs_no_operator() {
    let cuts = STEPS.iter().flat_map(|step| ["[0]", "[1]", "[0, 1]"].map(|nodes| (step, nodes)));
    // The quick run cuts both boards while the vote is on its way.
    let is_chosen = |step, nodes| rounds((step, nodes) == ("n0 sends Handover", "[0, 1]"), true);
    for (seed, (step, nodes)) in
        cuts.enumerate().filter(|(_, (step, nodes))| is_chosen(**step, *nodes))
    {
        let text = format!(
            r#"
            about = "a power cut during a reboot"
            nodes = 2
            seed = {seed}
            link = "lan"
            states = "names"
            horizon = "120s"
            heal = "35s"
            service = [{{ name = "kv", at = "5s", many = 8, fsync = "standby" }}]
            fault = [
                {{ at = "15s", do = "shutdown", node = 0, ms = 3000 }},
                {{ at = "15s", when = "{step}", plus = "1ms", for = "4s", do = "blackout", nodes = {nodes} }},
            ]
            "#
        );
        let plan = scenario::parse(Path::new("cut.toml"), &text).unwrap();
        assert_eq!(campaign::run(&plan, None).findings, [], "{text}");
    }
}
