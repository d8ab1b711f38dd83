//! A client writes to `hedgerow kv` through the published port of the standby's board, while the active's board dies.
//! Afterwards the client reads every acknowledged write back.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::{Setup, TIMEOUT, percentile, service};
use crate::{Board, Nat, until};

#[derive(Args)]
pub(super) struct Takeover {
    /// The kind of both NATs.
    #[arg(default_value = "symmetric")]
    nat: Nat,
    /// Also cuts the power of the relay between the two boards.
    #[arg(long)]
    kill_relay: bool,
}

/// The keys of the acknowledged writes, and the time of the first answer of a new epoch.
type Ledger = (Vec<u32>, Instant);

impl Takeover {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let tries = (0..setup.tries).map(|_| self.once(setup));
        let (times, lost): (Vec<_>, Vec<_>) = tries.collect::<Result<_>>()?;
        println!(
            "takeover: median {:.1?}, longest {:.1?}",
            percentile(&times, 50),
            percentile(&times, 100)
        );
        Ok(lost.iter().all(|lost| *lost == 0))
    }

    /// Returns the time without answers and the number of lost writes.
    fn once(&self, setup: &Setup) -> Result<(Duration, usize)> {
        let mut mesh = setup.mesh()?;
        // Three public voters, so that a majority survives the two board failures.
        let mut hubs = [mesh.add("hub-2", Nat::Public, &[])?, mesh.add("hub-3", Nat::Public, &[])?];
        until("three boards vote", TIMEOUT, || {
            mesh.hub.json(&["status"]).is_ok_and(|it| it["master"]["voters_up"] == 3)
        })?;
        let program = setup.program.to_string_lossy();
        let command = [
            &program,
            "kv",
            "--data=state",
            "--port=${PORT_HTTP}",
            "--commit=standby",
            "--listen=0.0.0.0",
        ];
        let more = "port = [{ name = 'http', publish = 8080 }]\nreplicate = { commit = 'standby' }";
        // Commits wait until the new active has a standby, so a third board must be able to run the service.
        let (mut active, standby) = service::run(&mesh, self.nat, &command, more)?;
        let _spare = mesh.add("spare", self.nat, &["--label", "runs=yes"])?;
        until("the service answers", TIMEOUT, || request(&standby, "PUT", 0).is_ok())?;
        let path = standby.ping(active.name(), 3)?.path;
        let is_relay = |hub: &&mut Board| {
            self.kill_relay && path.strip_prefix("relay via ") == Some(hub.name())
        };
        let relay = hubs.iter_mut().chain([&mut mesh.hub]).find(is_relay);
        ensure!(relay.is_some() == self.kill_relay, "no relay to kill: the path is {path}");

        let (killed, (keys, back)) = std::thread::scope(|scope| {
            let client = scope.spawn(|| write_until_takeover(&standby));
            std::thread::sleep(Duration::from_secs(10));
            let killed = Instant::now();
            let relay = relay.map(|relay| scope.spawn(|| relay.power_off()));
            active.power_off()?;
            relay.map(|it| it.join().expect("it does not panic")).transpose()?;
            anyhow::Ok((killed, client.join().expect("the client does not panic")?))
        })?;
        ensure!(back > killed, "the service moved before its board was killed");
        let is_kept = |key: &&u32| {
            request(&standby, "GET", **key).is_ok_and(|(_, value)| value == key.to_string())
        };
        let (time, lost) = (back - killed, keys.len() - keys.iter().filter(is_kept).count());
        println!(
            "{path}: answers after {time:.1?}; {lost} of {} acknowledged writes lost",
            keys.len()
        );
        Ok((time, lost))
    }
}

/// Writes as fast as the service acknowledges. Beside that, short reads find the moment of the takeover.
fn write_until_takeover(board: &Board) -> Result<Ledger> {
    let epoch = service::row(board)["epoch"].as_u64().context("the service has no epoch")?;
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            until("the standby takes over", TIMEOUT, || {
                service::row(board)["epoch"] != epoch
                    && request(board, "GET", 0).is_ok_and(|(now, _)| now > epoch)
            })
            .map(|_| Instant::now())
        });
        let mut keys = Vec::new();
        for key in (1..).take_while(|_| !reader.is_finished()) {
            match request(board, "PUT", key) {
                Ok(_) => keys.push(key),
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        }
        Ok((keys, reader.join().expect("the reader does not panic")?))
    })
}

/// Returns the epoch and the body of a successful answer. The value of a key is its number.
fn request(board: &Board, method: &str, key: u32) -> Result<(u64, String)> {
    let mut stream = board.host.within(|| Ok(TcpStream::connect("127.0.0.1:8080")?))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let body = if method == "PUT" { key.to_string() } else { String::new() };
    let length = body.len();
    stream.write_all(
        format!("{method} /k/{key} HTTP/1.0\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes(),
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    ensure!(head.split(' ').nth(1).is_some_and(|code| code.starts_with('2')), "{head}");
    let epoch = head.lines().find_map(|line| line.strip_prefix("hedgerow-epoch: "));
    Ok((epoch.context("no epoch")?.parse()?, body.to_owned()))
}
