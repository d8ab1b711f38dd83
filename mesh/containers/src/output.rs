//! The containers of a service share one pipe to the shim. Each line begins with the name of its container, which
//! selects the log for the line.

use std::time::Duration;

use hedgerow_shim::logs::LABEL_END;
use hedgerow_sys::tasks::spawn;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

/// A longer line is split.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// An unfinished line is written after this time, so that a prompt or progress dots become visible.
const LINE_WAIT: Duration = Duration::from_secs(5);

/// Copies the piped output of a container to the output of this process.
pub(super) fn forward(runc: &mut Child, name: &str) {
    let label = format!("{name}{LABEL_END}");
    if let Some(out) = runc.stdout.take() {
        spawn(label_lines(out, tokio::io::stdout(), label.clone()));
    }
    if let Some(err) = runc.stderr.take() {
        spawn(label_lines(err, tokio::io::stderr(), label));
    }
}

/// Copies output, with the label before each line. Only complete lines are written, so the output of containers does
/// not mix within a line.
async fn label_lines(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, label: String) {
    let mut from = BufReader::new(from);
    let mut out = Vec::new();
    while from.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
        out.extend_from_slice(label.as_bytes());
        let mut line = (&mut from).take(LINE_BYTES_MAX);
        // After a timeout, the bytes read so far stay in `out`.
        let _ = timeout(LINE_WAIT, line.read_until(b'\n', &mut out)).await;
        if !out.ends_with(b"\n") {
            out.push(b'\n');
        }
        if from.buffer().contains(&b'\n') {
            continue;
        }
        if to.write_all(&out).await.is_err() || to.flush().await.is_err() {
            return;
        }
        out.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_line_that_comes_in_pieces_stays_whole_and_the_last_one_is_ended() {
        let long = "x".repeat(usize::try_from(LINE_BYTES_MAX).unwrap());
        let end = format!("{long}rest");
        let pieces = (&b"one\nt"[..]).chain(&b"wo\n\n"[..]).chain(end.as_bytes());
        let mut out = Vec::new();
        label_lines(pieces, &mut out, "a | ".to_owned()).await;
        let expected = format!("a | one\na | two\na | \na | {long}\na | rest\n");
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
