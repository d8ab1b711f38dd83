//! Copies bytes between two TCP connections. Bulk data passes through a pipe with `splice`, and stays in the kernel.
//!
//! A short message takes a `read` and a `write`, because a pipe would add a system call. A connection borrows its pipe only
//! while bytes are waiting, so idle clients take no further descriptors.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::traffic::{Counter, Counters};

/// The buffer of each direction. A read that fills it is the sign of bulk data.
const BUFFER_BYTES: usize = 32 << 10;
/// The most bytes that one `splice` moves.
const PIPE_BYTES: usize = 512 << 10;
/// Further connections with bulk data use only their buffers.
const PIPES_MAX: usize = 16;

static PERMITS: Semaphore = Semaphore::const_new(PIPES_MAX);
/// Empty pipes.
static IDLE: Mutex<Vec<Pipe>> = Mutex::new(Vec::new());

/// Copies in both directions until both have ended, or one has failed.
pub(super) async fn relay(
    client: &mut TcpStream,
    server: &mut TcpStream,
    counters: &Counters,
) -> io::Result<()> {
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let requests = copy(from_client, to_server, &counters.bytes_in);
    let responses = copy(from_server, to_client, &counters.bytes_out);
    tokio::try_join!(requests, responses).map(drop)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, counter: &Counter) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        counter.add(length);
        to.write_all(&buffer[..length]).await?;

        if length == BUFFER_BYTES {
            move_bulk(from.as_ref(), to.as_ref(), counter).await?;
        }
    }
}

/// Moves bytes through pipes, until few are waiting or no pipe is free.
async fn move_bulk(from: &TcpStream, to: &TcpStream, counter: &Counter) -> io::Result<()> {
    while let Some((pipe, permit)) = Pipe::borrow() {
        // After an error or a cancellation, the pipe may hold bytes of this connection. So it is closed then.
        let moved = pipe.move_waiting(from, to, counter).await?;
        idle().push(pipe);
        drop(permit);
        if moved < BUFFER_BYTES {
            break;
        }

        // This waits as a `read` does, which also gets past urgent data.
        from.peek(&mut [0]).await?;
    }
    Ok(())
}

struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl Pipe {
    /// None: all pipes are in use, or the process has no free descriptors.
    fn borrow() -> Option<(Self, SemaphorePermit<'static>)> {
        let permit = PERMITS.try_acquire().ok()?;
        let unused = idle().pop();
        Some((unused.or_else(Self::new)?, permit))
    }

    fn new() -> Option<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        // A smaller pipe only takes more calls.
        let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
        Some(Self { reader, writer })
    }

    /// Moves bytes until `from` has no more for now, and returns their number. The pipe is empty afterwards.
    ///
    /// Only the caller's next `read` tells whether the stream has ended, because `splice` also stops at urgent data.
    async fn move_waiting(
        &self,
        from: &TcpStream,
        to: &TcpStream,
        counter: &Counter,
    ) -> io::Result<usize> {
        let mut moved = 0_usize;
        loop {
            let length = match splice(from, &self.writer, PIPE_BYTES) {
                Ok(0) => return Ok(moved),
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(moved),
                // The kernel reports a reset only once. To a later `read`, it would look like the end of the stream.
                Err(error) => return Err(error),
            };
            counter.add(length);
            moved = moved.saturating_add(length);

            let mut left = length;
            while left > 0 {
                left -= to.async_io(Interest::WRITABLE, || splice(&self.reader, to, left)).await?;
            }

            // Leases share this runtime, and must not wait for a download.
            if moved >= PIPE_BYTES {
                tokio::task::yield_now().await;
            }
        }
    }
}

fn splice(from: impl AsFd, to: impl AsFd, length: usize) -> io::Result<usize> {
    Ok(rustix::pipe::splice(from, None, to, None, length, SpliceFlags::NONBLOCK)?)
}

fn idle() -> MutexGuard<'static, Vec<Pipe>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::net::{SendFlags, send};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    /// A client and a server, with a relay between them.
    async fn connect() -> (TcpStream, TcpStream, JoinHandle<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pair = async || {
            let outer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (outer, listener.accept().await.unwrap().0)
        };
        let ((client, mut near), (server, mut far)) = (pair().await, pair().await);
        let copy = async move { relay(&mut near, &mut far, &Counters::default()).await };
        (client, server, tokio::spawn(copy))
    }

    fn content(seed: usize) -> Vec<u8> {
        (seed..seed + 1_000_000).flat_map(|number| (number as u32).to_le_bytes()).collect()
    }

    async fn send_and_receive(mut from: TcpStream, mut to: TcpStream, sent: Vec<u8>) {
        let mut received = Vec::new();
        let send = async { from.write_all(&sent).await.and(from.shutdown().await) };
        tokio::try_join!(send, to.read_to_end(&mut received)).unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn no_client_gets_the_bytes_of_one_that_was_cut_off() {
        for seed in 0..4 {
            // Its client reads nothing, so the pipe stays full.
            let (_client, mut server, stalled) = connect().await;
            let flood = server.write_all(&[7; 32 << 20]);
            tokio::time::timeout(Duration::from_millis(100), flood).await.unwrap_err();
            stalled.abort();
            stalled.await.unwrap_err();

            let (client, server, _) = connect().await;
            send_and_receive(server, client, content(seed)).await;
        }
    }

    #[tokio::test]
    async fn more_uploads_than_pipes_arrive_whole() {
        let mut uploads = Vec::new();
        for seed in 0..PIPES_MAX + 4 {
            let (client, server, _) = connect().await;
            uploads.push(send_and_receive(client, server, content(seed)));
        }
        futures::future::join_all(uploads).await;
        assert!((1..=PIPES_MAX).contains(&idle().len()));
    }

    #[tokio::test]
    async fn urgent_data_does_not_end_a_stream() {
        let (mut client, mut server, _) = connect().await;
        // The relay runs on this thread, so it finds all of this waiting.
        client.write_all(&[7; BUFFER_BYTES + 9]).await.unwrap();
        send(&client, b"!", SendFlags::OOB).unwrap();
        client.write_all(b"the rest").await.unwrap();
        client.shutdown().await.unwrap();

        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert!(received.ends_with(b"\x07the rest"));
    }

    #[tokio::test]
    async fn a_reset_after_bulk_data_is_an_error() {
        let (_client, mut server, relay) = connect().await;
        server.write_all(&[7; BUFFER_BYTES + 9]).await.unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        tokio::time::timeout(Duration::from_secs(20), relay).await.unwrap().unwrap().unwrap_err();
    }
}
