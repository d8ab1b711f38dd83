//! Measures maps and leaders beside etcd. `docs/develop/measuring.md` describes the method.

mod board;
mod boards;
mod etcd;
mod load;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use tokio::time::sleep;

use self::boards::Boards;
use self::etcd::Etcd;
use self::load::Load;

const PARTS: [&str; 5] = ["puts", "disk", "size", "watches", "leader"];
const ROUNDS: usize = 5;
const ROUND_MS: u64 = 2000;
const WATCHES: u64 = 5000;
/// The lease of the maps gets shorter every 20 s, in three steps.
const SHORTEST_LEASE_AFTER: Duration = Duration::from_secs(70);
const IDLE_TIME: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<()> {
    let mut parts = Vec::from_iter(std::env::args().skip(1));
    if parts.first().is_some_and(|first| first == "board") {
        return board::serve(&parts[1..]).await;
    }

    if parts.is_empty() {
        parts.extend(PARTS.map(String::from));
    }
    for part in parts {
        match part.split_once('=').unwrap_or((&part, "")) {
            ("puts", "") => puts().await?,
            ("disk", "") => disk().await?,
            ("size", keys) => size(number_or(keys, 100_000)?).await?,
            ("watches", count) => watches(number_or(count, WATCHES)?).await?,
            ("leader", "") => leader().await?,
            _ => bail!("usage: maps [puts|disk|size[=KEYS]|watches[=COUNT]|leader]..."),
        }
    }
    Ok(())
}

async fn puts() -> Result<()> {
    let (mut boards, etcd) = (Boards::start().await?, Etcd::start().await?);
    for writers in [1, 64] {
        let load = Load { writers, puts_max: u64::MAX, millis: ROUND_MS, pause_ms: 0, keys: 1000 };
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            ours.push(boards.put(load).await? as f64 * 1000.0 / ROUND_MS as f64);
            theirs.push(etcd.put(load).await? as f64 * 1000.0 / ROUND_MS as f64);
        }

        let ratio = median(&mut ours) / median(&mut theirs);
        println!("puts a second, {writers} writers: {ours:.0?}, etcd {theirs:.0?}: {ratio:.2} ×");
    }
    Ok(())
}

async fn disk() -> Result<()> {
    let (mut boards, etcd) = (Boards::start().await?, Etcd::start().await?);
    let fill = Load::filling(45_000);
    tokio::try_join!(boards.put(fill), etcd.put(fill))?;
    // The work that the filling has left is done by then.
    sleep(2 * IDLE_TIME).await;

    for (pace, pause_ms, millis) in [("one a second", 1000, 30_000), ("one writer", 0, 5000)] {
        let load = Load { writers: 1, puts_max: u64::MAX, millis, pause_ms, ..fill };
        let before = [written(&boards.pids())?, written(&etcd.pids())?];
        let (our_puts, their_puts) = tokio::try_join!(boards.put(load), etcd.put(load))?;

        let ours = (written(&boards.pids())? - before[0]) / our_puts as f64;
        let theirs = (written(&etcd.pids())? - before[1]) / their_puts as f64;
        println!(
            "disk bytes for a put, {pace}: {ours:.0}, etcd {theirs:.0}: {:.2} ×",
            ours / theirs
        );
    }
    Ok(())
}

async fn size(keys: u64) -> Result<()> {
    let (mut boards, etcd) = (Boards::start().await?, Etcd::start().await?);
    let memory = |pids: Vec<u32>| pids.into_iter().map(anonymous_mb).collect::<Result<Vec<_>>>();
    let before = [memory(boards.pids())?, memory(etcd.pids())?];

    boards.put(Load::filling(keys)).await?;
    let ours = memory(boards.pids())?;
    etcd.put(Load::filling(keys)).await?;
    let growth =
        |now: Vec<f64>, before: &[f64]| Vec::from_iter(now.iter().zip(before).map(|(a, b)| a - b));
    let (ours, theirs) = (growth(ours, &before[0]), growth(memory(etcd.pids())?, &before[1]));
    println!("{keys} keys, MB more on active, standby and client: {ours:.0?}, etcd {theirs:.0?}");

    let began = Instant::now();
    let listed = boards.client().ask("list").await?;
    println!("a list of {listed} keys: {:.2?}", began.elapsed());

    boards.all[0].kill().await?;
    let began = Instant::now();
    boards.put(Load::filling(1)).await?;
    let (took, listed) = (began.elapsed(), boards.client().ask("list").await?);
    println!("a put after the death of the active: {took:.2?}; {listed} keys are there");
    Ok(())
}

async fn watches(count: u64) -> Result<()> {
    let mut boards = Boards::start().await?;
    sleep(IDLE_TIME).await;
    let before = traffic().await?;
    boards.client().ask(&format!("watch {count}")).await?;
    let with_watches = traffic().await?;

    let calls = boards.put(Load::filling(1000)).await?;
    println!(
        "{count} idle watches: {with_watches:.0} B/s, without them {before:.0}; {calls} of 1000 calls succeed"
    );
    Ok(())
}

async fn leader() -> Result<()> {
    for (event, index) in [("crash", 2), ("crash", 0), ("shutdown", 2), ("shutdown", 0)] {
        let mut seconds = Vec::new();
        for _ in 0..3 {
            let mut boards = Boards::start().await?;
            boards.all[index].ask("lead").await?;
            boards.all[1].tell("lead").await?;
            let needs_takeover = (event, index) == ("crash", 0);
            sleep(if needs_takeover { SHORTEST_LEASE_AFTER } else { Duration::from_secs(2) }).await;

            let began = Instant::now();
            if event == "crash" {
                boards.all[index].kill().await?;
            } else {
                boards.all[index].tell("shutdown").await?;
            }
            boards.all[1].answer().await?;
            seconds.push(began.elapsed().as_secs_f64());
        }
        let board = if index == 0 { "the board of the maps" } else { "another board" };
        println!("a new leader after a {event} of {board}: {seconds:.2?} s");
    }
    Ok(())
}

fn number_or(text: &str, default: u64) -> Result<u64> {
    if text.is_empty() { Ok(default) } else { Ok(text.parse()?) }
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The bytes that these processes have sent to the disk, or will send.
fn written(pids: &[u32]) -> Result<f64> {
    let of = |pid| field(&format!("/proc/{pid}/io"), "write_bytes:");
    pids.iter().map(of).sum()
}

fn anonymous_mb(pid: u32) -> Result<f64> {
    Ok(field(&format!("/proc/{pid}/status"), "RssAnon:")? * 1024.0 / 1e6)
}

/// The bytes a second on the loopback interface.
async fn traffic() -> Result<f64> {
    let before = field("/proc/net/dev", "lo:")?;
    sleep(2 * IDLE_TIME).await;
    Ok((field("/proc/net/dev", "lo:")? - before) / (2 * IDLE_TIME).as_secs_f64())
}

/// The number that follows a label in a file.
fn field(path: &str, label: &str) -> Result<f64> {
    let text = fs::read_to_string(path)?;
    let number = text.split_whitespace().skip_while(|word| *word != label).nth(1);
    Ok(number.with_context(|| format!("{path} lacks `{label}`"))?.parse()?)
}
