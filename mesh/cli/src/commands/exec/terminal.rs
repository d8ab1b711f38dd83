//! The terminal of this command, and its signals.

use std::io;

use crossterm::terminal;
use futures::future::select_all;
use hedgerow::net::remote::{Channel, Frame};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::base::exit::{Failure, Outcome};

/// Rows and columns if there is no terminal.
const DEFAULT_SIZE: (u16, u16) = (24, 80);

/// While this value exists, each key goes to the program unchanged, also Ctrl-C.
pub(super) struct RawMode(());

impl RawMode {
    pub(super) fn begin() -> Outcome<Self> {
        terminal::enable_raw_mode().map_err(io_failure("use the terminal"))?;
        // A panic that aborts runs no destructor, so the panic hook restores the terminal.
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let _ = terminal::disable_raw_mode();
            previous_hook(panic);
        }));
        Ok(Self(()))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = terminal::disable_raw_mode();
    }
}

/// The signals that ask a command to end. They do not end this process once they are caught.
pub(crate) struct Signals(Vec<(u8, Signal)>);

impl Signals {
    pub(crate) fn catch() -> Outcome<Self> {
        // SIGHUP, SIGINT, SIGQUIT and SIGTERM have these numbers on every Unix.
        let all = [1, 2, 3, 15].map(|it: u8| Ok((it, signal(SignalKind::from_raw(it.into()))?)));
        all.into_iter().collect::<io::Result<_>>().map(Self).map_err(io_failure("get signals"))
    }

    /// Waits for a signal, and returns its number.
    pub(crate) async fn next(&mut self) -> u8 {
        let (_, index, _) = select_all(self.0.iter_mut().map(|(_, it)| Box::pin(it.recv()))).await;
        self.0[index].0
    }
}

/// Rows and columns.
pub(super) fn size() -> (u16, u16) {
    let size = terminal::window_size().ok().map(|it| (it.rows, it.columns));
    size.filter(|(rows, columns)| *rows > 0 && *columns > 0).unwrap_or(DEFAULT_SIZE)
}

/// Sends the size of the terminal, and each change of it, until the channel closes.
pub(super) async fn send_sizes(channel: &Channel) -> Outcome {
    let mut changes = signal(SignalKind::window_change()).map_err(io_failure("get signals"))?;
    loop {
        let (rows, columns) = size();
        if channel.send(Frame::Resize { rows, columns }).await.is_err() {
            return Ok(());
        }
        changes.recv().await;
    }
}

fn io_failure(what: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot {what}: {error}"))
}
