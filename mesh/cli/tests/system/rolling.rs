//! Agents restart one after the other while a service is written to.

use std::time::Duration;

use crate::harness::rolling::Trio;

#[test]
fn a_master_hands_its_role_over_and_the_service_keeps_its_process() {
    let mut trio = Trio::new("sd", Duration::from_millis(50));
    let before = trio.instance();
    trio.gap_during(|trio| {
        // The master stops first, then the board that is not its successor, then the successor. At the second stop, the
        // restarted board confirms no lease yet, so the successor needs the board that stops.
        let mut pending = vec![0, 1, 2];
        for is_master in [true, false, true] {
            let leads = |at: &usize| trio.master(*at)["reigns"] == true;
            let at = pending.iter().position(|at| leads(at) == is_master);
            let at = pending.remove(at.expect("a master, also right after a restart"));
            let term = trio.master(at)["term"].as_u64().unwrap();
            trio.stop(at);
            let others = (0..3).filter(|other| *other != at).map(|other| trio.master(other));
            let successors: Vec<_> = others.filter(|master| master["reigns"] == true).collect();
            let log = trio.boards[at].log();
            assert_eq!(successors.len(), 1, "no master after the stop of board {at}:\n{log}");
            assert_eq!(successors[0]["term"], term + u64::from(is_master));
            let warns = |line: &str| line.contains("WARN") && line.contains("being master");
            assert!(!log.lines().any(warns), "{log}");
            trio.start(at);
        }
    });
    assert_eq!(trio.instance(), before, "the service has lost its lease");
}
