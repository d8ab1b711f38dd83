//! Two boards behind two NATs, and a public board. Each try has its own lab.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};

use super::{Setup, percentile, plain};
use crate::{Nat, Ping, until};

#[derive(Args)]
pub(super) struct Pairs {
    /// Only pairs of these kinds.
    kinds: Vec<Nat>,
    /// The seconds that a pair has to find its path.
    #[arg(long, default_value_t = 30)]
    wait: u16,
    /// The number of labs that run at the same time.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u8).range(1..))]
    jobs: u8,
    /// Also tries each possible pair with this build of the example `plain-dcutr`.
    #[arg(long, value_name = "PROGRAM")]
    plain: Option<PathBuf>,
}

impl Pairs {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let kinds = if self.kinds.is_empty() { Nat::value_variants() } else { &self.kinds };
        let pairs =
            (0..kinds.len()).flat_map(|at| kinds[at..].iter().map(move |b| (kinds[at], *b)));
        println!("{:32}  reached  direct  plain  possible  round trip", "pair");
        let (mut all, mut reached, mut possible, mut direct) = (0, 0, 0, 0);
        let mut plain_direct = 0;
        for batch in pairs.collect::<Vec<_>>().chunks(self.jobs.into()) {
            let results: Vec<_> = std::thread::scope(|scope| {
                let threads: Vec<_> = batch
                    .iter()
                    .map(|pair| {
                        scope.spawn(|| (self.try_all(setup, *pair), self.try_plain(setup, *pair)))
                    })
                    .collect();
                threads.into_iter().map(|it| it.join().expect("a try does not panic")).collect()
            });
            for ((a, b), (pings, plain)) in batch.iter().zip(results) {
                let (pings, tries) = (pings?, usize::from(setup.tries));
                let plain = plain?.inspect(|count| plain_direct += count);
                let plain = plain.map_or("-".to_owned(), |count| format!("{count}/{tries}"));
                let directs = pings.iter().filter(|ping| ping.is_direct()).count();
                let times: Vec<_> = pings.iter().flat_map(|it| it.round_trips.clone()).collect();
                let allowed = if a.allows_direct(*b) { "yes" } else { "no" };
                let (count, time) = (pings.len(), percentile(&times, 50));
                println!(
                    "{a:16}{b:16}  {count:5}/{tries}  {directs:4}/{tries}  {plain:>5}  {allowed:8}  {time:.0?}"
                );
                (all, reached) = (all + tries, reached + count);
                if a.allows_direct(*b) {
                    (possible, direct) = (possible + tries, direct + directs);
                }
            }
        }
        println!("reached {reached} of {all}; direct {direct} of {possible} possible");
        if self.plain.is_some() {
            println!("plain DCUtR: direct {plain_direct} of {possible} possible");
        }
        Ok(reached == all && direct == possible)
    }

    /// The tries in which plain libp2p found a direct path.
    fn try_plain(&self, setup: &Setup, (a, b): (Nat, Nat)) -> Result<Option<usize>> {
        let Some(program) = self.plain.as_ref().filter(|_| a.allows_direct(b)) else {
            return Ok(None);
        };
        let wait = Duration::from_secs(self.wait.into());
        let pairs = [(a, b), (b, a)].into_iter().cycle().take(setup.tries.into());
        let direct =
            pairs.map(|pair| plain::is_direct(setup, program, pair, wait).map(usize::from));
        direct.sum::<Result<_>>().map(Some)
    }

    /// The last ping of each try in which both boards reached the other one.
    fn try_all(&self, setup: &Setup, (a, b): (Nat, Nat)) -> Result<Vec<Ping>> {
        let mut pings = Vec::new();
        for number in 0..setup.tries {
            // The result may depend on the side that dials.
            let (a, b) = if number % 2 == 0 { (a, b) } else { (b, a) };
            let mesh = setup.mesh()?;
            let boards = mesh.add("a", a, &[]).and_then(|it| Ok((it, mesh.add("b", b, &[])?)));
            let Ok((left, right)) = boards.inspect_err(|error| eprintln!("{a}, {b}: {error:#}"))
            else {
                continue;
            };
            let mut last = None;
            // A timeout is a result, too.
            let _ = until("the best path", Duration::from_secs(self.wait.into()), || {
                last = left.ping("b", 1).and_then(|_| right.ping("a", 3)).ok();
                last.as_ref().is_some_and(|ping| ping.is_direct() || !a.allows_direct(b))
            });
            pings.extend(last);
        }
        Ok(pings)
    }
}
