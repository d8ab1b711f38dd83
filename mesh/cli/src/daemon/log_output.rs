//! Writes the log on a thread of its own. The log ends up on the card, and a stalled card must not stop the leases.
//!
//! A caller waits a moment for its line, so that the line is not lost when the process ends. While the output is behind,
//! no caller waits, and lines that do not fit into the queue are counted and dropped.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use hedgerow_sys::threads::SpawnThread as _;

const LINES_MAX: usize = 1024;
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// A line, and the channel that confirms it.
type Line = (Vec<u8>, SyncSender<()>);

/// A writer that neither blocks for long nor fails. Cheap to clone.
#[derive(Clone)]
pub(super) struct LogOutput {
    lines: SyncSender<Line>,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    is_behind: AtomicBool,
    dropped: AtomicU64,
}

impl LogOutput {
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let ((lines, queue), backlog) = (sync_channel(LINES_MAX), Arc::<Backlog>::default());
        let own = backlog.clone();
        let thread = std::thread::Builder::new().name("hedgerow-log".to_owned());
        thread.spawn_boxed(move || forward(&queue, &own, output))?;
        Ok(Self { lines, backlog })
    }
}

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let ((done, written), backlog) = (sync_channel(1), &self.backlog);
        if self.lines.try_send((line.to_vec(), done)).is_err() {
            backlog.dropped.fetch_add(1, Relaxed);
        } else if !backlog.is_behind.load(Relaxed) && written.recv_timeout(WRITE_TIMEOUT).is_err() {
            backlog.is_behind.store(true, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Ignores errors of the output: there is no other place to report them.
fn forward(queue: &Receiver<Line>, backlog: &Backlog, mut output: impl Write) {
    for first in queue {
        for (line, done) in std::iter::once(first).chain(queue.try_iter()) {
            let _ = output.write_all(&line);
            let _ = done.try_send(());
        }
        let dropped = backlog.dropped.swap(0, Relaxed);
        if dropped > 0 {
            let _ = writeln!(output, "{dropped} lines of the log are lost: its output was blocked");
        }
        backlog.is_behind.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_blocks_no_caller_and_lost_lines_are_reported() {
        let (reader, writer) = io::pipe().unwrap();
        let mut log = LogOutput::start(writer).unwrap();
        for _ in 0..3 * LINES_MAX {
            log.write_all(&[b'x'; 1024]).unwrap();
        }
        drop(log);
        assert!(io::read_to_string(reader).unwrap().ends_with("its output was blocked\n"));
    }
}
