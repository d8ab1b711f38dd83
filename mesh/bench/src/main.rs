//! Measures Hedgerow beside libp2p-gossipsub and iroh. `docs/develop/measuring.md` describes the method.

#![allow(clippy::disallowed_methods, reason = "it touches no path of a service")]

mod boards;
mod calls;
mod gossipsub;
mod iroh;
mod rounds;
mod topics;

use anyhow::{Context as _, Result, bail};

use self::boards::{Boards, Pair};
use self::gossipsub::{Signed, Unsigned};
use self::iroh::Iroh;
use self::rounds::{compare, run};

const PARTS: [&str; 6] = ["rate", "traffic", "burst", "deaths", "call", "stream"];

fn main() -> Result<()> {
    let usage = format!("usage: hedgerow-bench [--rounds N] [{}]...", PARTS.join("|"));
    let (mut arguments, mut parts, mut rounds) = (std::env::args().skip(1), Vec::new(), None);
    while let Some(argument) = arguments.next() {
        if argument == "--rounds" {
            let count = arguments.next().and_then(|it| it.parse().ok()).filter(|it| *it > 0);
            rounds = Some(count.context(usage.clone())?);
        } else {
            parts.push(PARTS.into_iter().find(|it| *it == argument).context(usage.clone())?);
        }
    }
    if parts.is_empty() {
        parts.extend(PARTS);
    }
    println!("Each cell: median (least..most), and Hedgerow's median divided by this one.");
    parts.into_iter().try_for_each(|part| measure(part, rounds))
}

fn measure(part: &str, rounds: Option<usize>) -> Result<()> {
    macro_rules! beside_gossipsub {
        ($part:ident, $nodes:expr) => {
            compare(
                &format!("{part}, {} nodes", $nodes),
                rounds.unwrap_or(3),
                &[
                    ("Hedgerow", &|| run(topics::$part::<Boards>($nodes))),
                    ("gossipsub, signed", &|| run(topics::$part::<Signed>($nodes))),
                    ("gossipsub, unsigned", &|| run(topics::$part::<Unsigned>($nodes))),
                ],
            )
        };
    }
    macro_rules! beside_iroh {
        ($part:ident) => {
            compare(
                part,
                rounds.unwrap_or(7),
                &[
                    ("Hedgerow", &|| run(calls::$part::<Pair>())),
                    ("iroh", &|| run(calls::$part::<Iroh>())),
                ],
            )
        };
    }
    match part {
        "rate" => [2, 10].into_iter().try_for_each(|nodes| beside_gossipsub!(rate, nodes)),
        "traffic" => beside_gossipsub!(traffic, 10),
        "burst" => beside_gossipsub!(burst, 10),
        "deaths" => beside_gossipsub!(deaths, 50),
        "call" => beside_iroh!(round_trip),
        "stream" => beside_iroh!(throughput),
        _ => bail!("there is no part `{part}`"),
    }
}
