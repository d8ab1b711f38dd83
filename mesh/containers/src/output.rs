//! The containers of a service share one log. Each line begins with the name of its container.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;

/// The longest piece of output that is read at once, bytes.
const OUTPUT_BYTES: usize = 8 * 1024;

/// Copies the piped output of a container to the output of this process.
pub(super) fn pass_on(runc: &mut Child, name: &str) {
    let label = format!("{name} | ");
    if let Some(out) = runc.stdout.take() {
        tokio::spawn(label_lines(out, tokio::io::stdout(), label.clone()));
    }
    if let Some(err) = runc.stderr.take() {
        tokio::spawn(label_lines(err, tokio::io::stderr(), label));
    }
}

/// Copies output, with the label before each line.
async fn label_lines(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    label: String,
) {
    let (mut bytes, mut at_start) = (vec![0; OUTPUT_BYTES], true);
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        let mut out = Vec::with_capacity(count + label.len());
        for line in bytes[..count].split_inclusive(|byte| *byte == b'\n') {
            if at_start {
                out.extend_from_slice(label.as_bytes());
            }
            out.extend_from_slice(line);
            at_start = line.ends_with(b"\n");
        }
        if to.write_all(&out).await.is_err() || to.flush().await.is_err() {
            return;
        }
    }
}
