//! The measurements of calls and streams.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::rounds::{Figures, cpu_us, quantile};

const WARM_UP_CALLS: usize = 300;
const DURATION: Duration = Duration::from_millis(500);
const BLOCK_BYTES: usize = 64 << 10;

/// A client and a server.
pub trait Link: Sized {
    async fn start() -> Result<Self>;
    /// The server answers with the request.
    async fn call(&self, request: &str) -> Result<String>;
    /// The server gives the stream to [`count`].
    async fn open(&self) -> Result<impl AsyncRead + AsyncWrite + Unpin>;
}

pub async fn round_trip<L: Link>() -> Result<Figures> {
    let (link, request) = (L::start().await?, "x".repeat(100));
    for _ in 0..WARM_UP_CALLS {
        link.call(&request).await?;
    }
    let (start, cpu, mut times) = (Instant::now(), cpu_us(), Vec::new());
    while start.elapsed() < DURATION {
        let sent = Instant::now();
        ensure!(link.call(&request).await? == request, "the response is wrong");
        times.push(sent.elapsed().as_secs_f64() * 1e6);
    }
    let cpu = (cpu_us() - cpu) / times.len() as f64;
    Ok(vec![
        ("round trip, median, µs".into(), quantile(&mut times, 0.5)),
        ("round trip, p99, µs".into(), quantile(&mut times, 0.99)),
        ("CPU µs each".into(), cpu),
    ])
}

pub async fn throughput<L: Link>() -> Result<Figures> {
    let link = L::start().await?;
    upload(&link, DURATION / 5).await?;
    let (start, cpu) = (Instant::now(), cpu_us());
    let megabytes = upload(&link, DURATION).await? as f64 / 1e6;
    Ok(vec![
        ("MB/s".into(), megabytes / start.elapsed().as_secs_f64()),
        ("CPU µs for 1 MB".into(), (cpu_us() - cpu) / megabytes),
    ])
}

async fn upload(link: &impl Link, duration: Duration) -> Result<u64> {
    let (mut stream, block) = (link.open().await?, vec![7; BLOCK_BYTES]);
    let (start, mut sent) = (Instant::now(), 0);
    while start.elapsed() < duration {
        stream.write_all(&block).await?;
        sent += BLOCK_BYTES as u64;
    }
    stream.shutdown().await?;
    ensure!(stream.read_u64().await? == sent, "bytes are lost");
    Ok(sent)
}

/// Reads a stream to its end, and answers with its length.
pub async fn count(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<()> {
    let (mut block, mut total) = (vec![0; BLOCK_BYTES], 0);
    while let length @ 1.. = stream.read(&mut block).await? {
        total += length as u64;
    }
    stream.write_u64(total).await?;
    Ok(stream.shutdown().await?)
}
