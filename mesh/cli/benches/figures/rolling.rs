//! How long a client waits while three agents restart one after the other.

use std::time::Duration;

use crate::client::median;
use crate::harness::rolling::Trio;

const SEQUENCES: [[usize; 3]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

pub(crate) fn agents() {
    let mut trio = Trio::new("lan", Duration::from_millis(5));
    let before = trio.instance();
    let gaps = SEQUENCES.map(|order| {
        let gap = trio.gap_during(|trio| {
            for at in order {
                trio.stop(at);
                trio.start(at);
            }
        });
        eprintln!("in the order {order:?}: {gap:.2?}");
        gap
    });
    assert_eq!(trio.instance(), before, "the service has lost its lease");
    let (median, worst) = (median(gaps.iter().map(Duration::as_secs_f64)), gaps.iter().max());
    let worst = worst.map_or(0.0, Duration::as_secs_f64);
    println!(
        "agents restart: no acknowledged write for {median:.2} s (median), {worst:.2} s (worst)"
    );
}
