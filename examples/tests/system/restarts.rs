//! Measures how long a client waits while three gateways restart in turn:
//!
//! ```text
//! cargo test --release -p hedgerow-examples --test system restarts -- --ignored --nocapture
//! ```

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use hedgerow::mesh::MeshError;
use hedgerow::{Mesh, Ticket};
use hedgerow_lab::{Lab, Link, Nat};
use hedgerow_testkit::{TIMEOUT, until};
use serde::de::IgnoredAny;
use tokio::runtime::Runtime;

use crate::board::{Board, GATEWAY};

const ROUNDS: usize = 2;
/// For the choice of voters and standbys.
const SETTLE: Duration = Duration::from_secs(10);

#[test]
#[ignore = "a measurement"]
fn the_longest_wait_while_gateways_restart_in_turn() {
    let Some(lab) = Lab::or_skip() else { return };
    let lan = lab.site(Nat::Cone, Link::WAN).unwrap();
    let start =
        |name, word: &str| Board::new(Path::new(GATEWAY), lan.host(name).unwrap(), None, word);
    let barn = start("barn", "--found");
    let ticket = barn.ticket();
    let mut boards = [barn, start("shed", &ticket), start("field", &ticket)];
    // The client joins late, so that the gateways have all roles at first.
    thread::sleep(SETTLE);
    let host = lan.host("client").unwrap();
    host.within(|| {
        let runtime = Runtime::new()?;
        let client = Mesh::builder().name("client").data_dir(host.folder().join("home"));
        let mesh = runtime.block_on(client.ticket(Ticket::parse(&ticket)?).start())?;
        until("the client joins", || mesh.members().up() == 4);
        measure(&runtime, &mesh, "warm-up", || thread::sleep(SETTLE / 2));
        measure(&runtime, &mesh, "no restart", || thread::sleep(SETTLE / 2));
        for turn in 0..ROUNDS * boards.len() {
            let board = &mut boards[turn % 3];
            measure(&runtime, &mesh, &format!("{} restarts", board.host.name()), || {
                board.stop();
                let since = board.log().len();
                board.start(&[]);
                let start = Instant::now();
                until("it is back", || {
                    board.type_line("totals");
                    board.log()[since..].contains(" readings, mean ")
                });
                println!(
                    "  {} has its first answer after {:.1?}",
                    board.host.name(),
                    start.elapsed()
                );
            });
        }
        Ok(())
    })
    .unwrap();
}

fn measure(runtime: &Runtime, mesh: &Mesh, what: &str, work: impl FnOnce() + Send) {
    let services = runtime.block_on(mesh.services()).unwrap();
    let places =
        Vec::from_iter(services.iter().map(|it| format!("{} on {}", it.instance, it.active)));
    let (collector, settings) = (mesh.client("collector"), mesh.map("settings").unwrap());
    let start = Instant::now();
    let (call, put) = thread::scope(|scope| {
        let work = scope.spawn(work);
        let is_over = || work.is_finished();
        runtime.block_on(futures::future::join(
            longest_wait(is_over, async || collector.call::<IgnoredAny>("totals", &()).await),
            longest_wait(is_over, async || settings.put("limit", &200).await),
        ))
    });
    println!(
        "{what} ({:.1?}; {}): call {call:.2?}, put {put:.2?}",
        start.elapsed(),
        places.join(", ")
    );
}

/// A request that fails is printed and repeated, and its wait goes on.
async fn longest_wait<T>(
    is_over: impl Fn() -> bool,
    request: impl AsyncFn() -> Result<T, MeshError>,
) -> Duration {
    let mut longest = Duration::ZERO;
    while !is_over() {
        let start = Instant::now();
        while let Err(error) = request().await {
            println!("  after {:.2?}: {error}", start.elapsed());
            assert!(start.elapsed() < TIMEOUT);
        }
        longest = longest.max(start.elapsed());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    longest
}
