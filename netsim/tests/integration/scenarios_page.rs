//! Tests the manual page on scenario files: its examples run, and it names everything that a file may
//! contain.

use std::path::Path;

use hedgerow_netsim::plan::Plan;
use hedgerow_netsim::scenario;
use hedgerow_netsim::world::run;

const PAGE: &str = "docs/develop/scenarios.md";
const HEAD: &str = "about = \"x\"\nnodes = 3\nhorizon = \"40s\"\n";

fn examples() -> Vec<Plan> {
    let page = hedgerow_testkit::read_page(PAGE);
    let blocks = page.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(|text| scenario::parse(Path::new("scenarios.md"), text).unwrap()).collect()
}

#[test]
fn the_examples_meet_their_expectations() {
    let examples = examples();
    assert_eq!(examples.len(), 3);
    for plan in examples {
        let outcome = run(&plan, None);
        assert!(outcome.findings.is_empty(), "{:?}", outcome.findings);
    }
}

#[test]
fn the_page_names_every_fault_and_every_expectation() {
    let page = hedgerow_testkit::read_page(PAGE);
    for (table, tag) in [("fault", "at = \"1s\"\ndo"), ("expect", "by = \"1s\"\nthat")] {
        let text = format!("{HEAD}[[{table}]]\n{tag} = \"nothing\"\n");
        let error = scenario::parse(Path::new("x.toml"), &text).unwrap_err().what;
        let known: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
        assert!(known.len() > 15, "{error}");
        for name in known {
            assert!(page.contains(&format!("`{name}`")), "{name} is not on the page");
        }
    }
}
