//! `cargo run -p hedgerow-files --features measure --example serve -- STATE WORK`, as root. It prints `ready N`.
//!
//! Mounts over the folder `STATE` until stdin closes, and simulates an agent that acknowledges each fsync at once. The
//! log and the socket are in the folder `WORK`. Use this program to test other tools on the mount.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hedgerow_files::wire::{self, Control, Progress, Request};
use hedgerow_files::{Settings, serve};
use hedgerow_replication::{CkptId, log};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, SendFlags};

fn main() -> io::Result<ExitCode> {
    let folders: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [state, work] = &folders[..] else {
        return Err(io::Error::new(ErrorKind::InvalidInput, "usage: serve STATE WORK"));
    };
    let (state, log, socket) = (state.canonicalize()?, work.join("log"), work.join("socket"));
    let settings = Settings { state, log, socket, waits: true, every_ms: 1000 };
    let Settings { log, socket, .. } = settings.clone();
    std::thread::spawn(move || {
        let mut state = CkptId::default();
        while answer(&socket, &log, &mut state).is_err() {
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    Ok(serve(&settings))
}

fn answer(socket: &Path, log: &Path, state: &mut CkptId) -> io::Result<()> {
    let (follower, control) = (wire::follow(socket)?, Control::connect(socket)?);
    rustix::io::ioctl_fionbio(&follower, false)?;
    set_socket_timeout(&follower, Timeout::Recv, None)?;
    let mut packet = [0; wire::PACKET_BYTES_MAX];
    loop {
        let (length, _) = rustix::net::recv(&follower, &mut packet, RecvFlags::empty())?;
        let Progress { end, ticket, answered, .. } = Progress::decode(&packet[..length])?;
        if ticket > answered {
            let answer = Request::Answer { ticket }.encode();
            rustix::net::send(&follower, &answer, SendFlags::NOSIGNAL)?;
        }
        // A real agent captures a state here.
        if end.is_none_or(|end| end.state == *state && end.offset > 128 << 20) {
            state.seq += 1;
            control.hold()?;
            control.cut(*state)?;
            control.release()?;
            log::remove_before(log, *state)?;
        }
    }
}
