//! The targets for membership, as far as this example measures them.

use hedgerow_netsim::net::datagram::Carrier;
use hedgerow_netsim::time::{Nanos, SECOND};

use crate::{Contestant, Line};

/// A target: its description, the lines that it applies to, and the check.
struct Target {
    text: &'static str,
    applies: fn(&Line) -> bool,
    holds: fn(&Line) -> bool,
}

const TARGETS: [Target; 7] = [
    Target {
        text: "one crash known to all: median within 2.5 s at up to 5 % loss",
        applies: |line| line.loss <= 5,
        holds: |line| within(line.result.known_by(50), 25),
    },
    Target {
        text: "one crash known to all: p99 within 4.5 s at up to 5 % loss",
        applies: |line| line.loss <= 5,
        holds: |line| within(line.result.known_by(99), 45),
    },
    Target {
        text: "one crash known to all: p99 within 10 s at 20 % loss",
        applies: |line| line.loss == 20,
        holds: |line| within(line.result.known_by(99), 100),
    },
    Target {
        text: "no running board is declared down",
        applies: |_| true,
        holds: |line| line.result.false_positives == 0,
    },
    Target {
        text: "at most 200 payload bytes per board and second idle, at up to 5 % loss",
        applies: |line| line.loss <= 5,
        holds: |line| line.result.bytes_per_second() <= 200.0,
    },
    Target {
        text: "at most 400 payload bytes per board and second idle, at 20 % loss",
        applies: |line| line.loss == 20,
        holds: |line| line.result.bytes_per_second() <= 400.0,
    },
    Target {
        text: "at most 16 connected peers on a board that is no voter, idle",
        applies: |_| true,
        holds: |line| line.result.most_links <= 16,
    },
];

/// One line for each target and each transport.
pub(crate) fn judge(lines: &[Line]) -> Vec<String> {
    let mut verdicts = Vec::new();
    for (carrier, name) in [(Carrier::Streams, "streams"), (Carrier::Datagrams, "datagrams")] {
        let ours: Vec<&Line> =
            lines.iter().filter(|line| line.contestant == Contestant::Ours(carrier)).collect();
        for target in TARGETS {
            let measured: Vec<&&Line> = ours.iter().filter(|line| (target.applies)(line)).collect();
            let missed: Vec<String> = measured
                .iter()
                .filter(|line| !(target.holds)(line))
                .map(|line| format!("N={} at {} %", line.boards, line.loss))
                .collect();
            verdicts.extend((!measured.is_empty()).then(|| match missed.is_empty() {
                true => format!("held    {name:<9}  {}", target.text),
                false => format!("missed  {name:<9}  {}: {}", target.text, missed.join(", ")),
            }));
        }
        let hours: f64 = ours.iter().map(|line| line.result.node_hours()).sum();
        if !ours.is_empty() {
            verdicts.push(format!("        {name:<9}  {hours:.1} node-hours in all"));
        }
    }
    verdicts
}

fn within(known: Option<Nanos>, tenths: Nanos) -> bool {
    known.is_some_and(|at| at <= tenths * SECOND / 10)
}
