//! `cargo run --release -p hedgerow --features measure --example forward`
//!
//! Forwards connections to one service in three ways: over its published port, with HAProxy and with socat (both from
//! Debian). Prints the throughput of a download, and the round trip of 64 bytes. The methods take turns, and each value is
//! the median of all rounds.

use std::error::Error;
use std::fs;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow::Mesh;
use hedgerow::mesh::{Active, BoxFuture, Checkpoint, Fault, Hosted, Restored};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// The ports, all on one address of this computer.
const HOST: &str = "127.0.0.31";
const PUBLISHED: u16 = 28_431;
const HAPROXY: u16 = 28_432;
const SOCAT: u16 = 28_433;

const ROUNDS: usize = 7;
const DOWNLOAD: usize = 1 << 30;
const PINGS: usize = 5_000;

/// Sends bulk data or echoes its input. The first byte of a connection selects the mode.
struct Source;

impl Hosted for Source {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put("empty", b"")?)
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let listener =
                TcpListener::bind(("127.0.0.1", ctx.port("raw").unwrap_or_default())).await?;
            loop {
                tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    accepted = listener.accept() => drop(tokio::spawn(serve(accepted?.0))),
                }
            }
        })
    }
}

async fn serve(mut client: TcpStream) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    if client.read_u8().await? == b'd' {
        let piece = vec![7; 1 << 16];
        for _ in 0..DOWNLOAD / piece.len() {
            client.write_all(&piece).await?;
        }
        return Ok(());
    }
    let mut ping = [0; 64];
    while client.read_exact(&mut ping).await.is_ok() {
        client.write_all(&ping).await?;
    }
    Ok(())
}

/// A child process that is killed on drop.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let folder = hedgerow_testkit::temp_dir();
    let board = Mesh::builder().name("board").data_dir(folder.path()).found("home");
    let mesh = board.listen(&format!("/ip4/{HOST}/tcp/0")).start().await?;
    mesh.service("source").port("raw", 0).publish("raw", PUBLISHED).host(Source).await?;
    let address = loop {
        match mesh.resolve("source").await {
            Ok(endpoint) => break endpoint.to_string(),
            Err(_) => sleep(Duration::from_millis(20)).await,
        }
    };
    let port = address.rsplit(':').next().unwrap_or_default().to_owned();
    let config = folder.path().join("haproxy.cfg");
    let text = format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
         listen source\n bind {HOST}:{HAPROXY}\n server it 127.0.0.1:{port}\n"
    );
    fs::write(&config, text)?;
    let run = |program: &str, arguments: &[&str]| {
        let child = Command::new(program).args(arguments).stderr(Stdio::null()).spawn();
        child.map(Program).map_err(|error| format!("{program}: {error}; apt install {program}"))
    };
    let _haproxy = run("haproxy", &["-db", "-q", "-f", &config.display().to_string()])?;
    let listen = format!("TCP-LISTEN:{SOCAT},bind={HOST},fork,reuseaddr,nodelay");
    let _socat = run("socat", &["-b", "65536", &listen, &format!("TCP:127.0.0.1:{port},nodelay")])?;

    let methods: [(&str, SocketAddr); 4] = [
        ("direct", format!("127.0.0.1:{port}").parse()?),
        ("published port", format!("{HOST}:{PUBLISHED}").parse()?),
        ("HAProxy", format!("{HOST}:{HAPROXY}").parse()?),
        ("socat", format!("{HOST}:{SOCAT}").parse()?),
    ];
    let mut samples = vec![(Vec::new(), Vec::new(), Vec::new()); methods.len()];
    for _ in 0..ROUNDS {
        for ((_, address), (speeds, medians, slowest)) in methods.iter().zip(&mut samples) {
            speeds.push(download(*address).await?);
            let (median, p99) = pings(*address).await?;
            medians.push(median);
            slowest.push(p99);
        }
    }
    println!("{:<16}{:>10}{:>16}{:>16}", "way", "GB/s", "round trip, µs", "p99, µs");
    for ((method, _), (speeds, medians, slowest)) in methods.iter().zip(samples) {
        let (speed, median, p99) = (median_of(speeds), median_of(medians), median_of(slowest));
        println!("{method:<16}{speed:>10.2}{median:>16.0}{p99:>16.0}");
    }
    mesh.shutdown().await;
    Ok(())
}

async fn connect(address: SocketAddr) -> std::io::Result<TcpStream> {
    // Another program may need a moment to listen.
    let connected = timeout(Duration::from_secs(10), async {
        loop {
            match TcpStream::connect(address).await {
                Ok(stream) => return stream,
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    });
    let stream = connected.await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Gigabytes a second.
async fn download(address: SocketAddr) -> std::io::Result<f64> {
    let mut stream = connect(address).await?;
    stream.write_u8(b'd').await?;
    let (mut buffer, mut received, begun) = (vec![0; 1 << 18], 0, Instant::now());
    while received < DOWNLOAD {
        match stream.read(&mut buffer).await? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            length => received += length,
        }
    }
    Ok(received as f64 / 1e9 / begun.elapsed().as_secs_f64())
}

/// The median and the 99th percentile of the round trips, microseconds.
async fn pings(address: SocketAddr) -> std::io::Result<(f64, f64)> {
    let mut stream = connect(address).await?;
    stream.write_u8(b'e').await?;
    let (mut ping, mut times) = ([1; 64], Vec::new());
    for _ in 0..PINGS {
        let begun = Instant::now();
        stream.write_all(&ping).await?;
        stream.read_exact(&mut ping).await?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    times.sort_by(f64::total_cmp);
    Ok((times[PINGS / 2], times[PINGS * 99 / 100]))
}

fn median_of(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
