//! Pings from the active to its standby: first on idle links, then while random bytes are copied to the standby.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};

use super::{Setup, TIMEOUT, percentile, service};
use crate::{Link, Nat, until};

#[derive(Args)]
pub(super) struct Heartbeats {
    /// The kind of both NATs. With symmetric, the path is relayed.
    #[arg(default_value = "port-restricted")]
    nat: Nat,
    /// The size of the state, in MB.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    size: u16,
    /// The rate of both links, in Mbit/s.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    rate: u16,
    /// The bytes are a download through a published port, and no state. Needs python3.
    #[arg(long)]
    download: bool,
}

impl Heartbeats {
    pub(super) fn run(&self, setup: &Setup) -> Result<bool> {
        let (bytes, rate) = (u64::from(self.size) * 1_000_000, u64::from(self.rate) * 1_000_000);
        let mesh = setup.mesh()?;
        let start_file = mesh.lab.folder().join("go");
        let command =
            ["sh", "-c", WRITE_STATE, "sh", &start_file.to_string_lossy(), &bytes.to_string()];
        let (active, standby) = match self.download {
            true => service::run(&mesh, self.nat, &["python3", "-c", SERVE], PUBLISH)?,
            false => service::run(&mesh, self.nat, &command, "")?,
        };
        for board in [&active, &standby] {
            board.host.site().set_link(Link { rate: Some(rate), ..setup.link() });
        }
        let ping = || active.ping(standby.name(), 10);
        let is_direct = self.nat.allows_direct(self.nat);
        until("the final path", TIMEOUT, || ping().is_ok_and(|it| it.is_direct() == is_direct))?;
        let (mut idle, mut loaded) = (Vec::new(), Vec::new());
        while idle.len() < 100 {
            idle.extend(ping()?.round_trips);
        }

        let (before, sent, start) =
            (service::row(&active), active.host.sent_bytes()?, Instant::now());
        std::fs::write(&start_file, "")?;
        if self.download {
            let mut client = standby.host.within(|| Ok(TcpStream::connect("127.0.0.1:7000")?))?;
            std::thread::spawn(move || std::io::copy(&mut client, &mut std::io::sink()));
        }
        let mut unanswered = 0;
        while active.host.sent_bytes()? - sent < bytes {
            let timeout = TIMEOUT + Duration::from_secs(10 * 8 * bytes / rate);
            ensure!(
                start.elapsed() < timeout,
                "the state does not travel: {}",
                service::row(&active)
            );
            let times = ping().map(|it| it.round_trips).unwrap_or_default();
            unanswered += 10 - times.len();
            loaded.extend(times);
        }
        let (time, after) = (start.elapsed(), service::row(&active));
        let is_kept = ["epoch", "starts", "state"].iter().all(|key| before[key] == after[key]);
        let goal = 2 * percentile(&idle, 99) + Duration::from_millis(50);
        println!("{}: {} MB sent in {time:.0?}", ping()?.path, self.size);
        for (name, times) in [("idle", &idle), ("loaded", &loaded)] {
            let (median, p99) = (percentile(times, 50), percentile(times, 99));
            println!("{name:6} median {median:.0?}, p99 {p99:.0?} of {} pings", times.len());
        }
        println!("goal for the p99: {goal:.0?}; {unanswered} unanswered; lease kept: {is_kept}");
        Ok(is_kept && unanswered == 0 && percentile(&loaded, 99) <= goal)
    }
}

const PUBLISH: &str = "port = [{ name = 'data', publish = 7000 }]";
const SERVE: &str = "import os, socket, contextlib
server = socket.create_server(('', int(os.environ['PORT_DATA'])))
while True:
    with server.accept()[0] as client, contextlib.suppress(OSError):
        while True: client.sendall(bytes(65536))";
const WRITE_STATE: &str = r#"until [ -e "$1" ]; do sleep 1; done
head -c "$2" /dev/urandom > large && mv large state/ && exec sleep 100000"#;
