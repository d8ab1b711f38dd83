//! A plain stream of bytes over a [`Channel`], so that the flow control of the channel applies to it.

use std::time::Duration;

use hedgerow_core::base::bounded::Blob;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::time::sleep;

use super::{CHUNK_BYTES_MAX, Channel, Closed, Frame, Stream};

/// How long the other side has to read the last frames.
const LAST_FRAMES_WAIT: Duration = Duration::from_secs(20);

impl Channel {
    /// Tells the sender of a gateway request that it may send its bytes.
    pub(crate) async fn accept_gateway_request(&self) -> Result<(), Closed> {
        self.send(Frame::Output(Blob::default())).await
    }

    /// Forwards bytes in both directions. There is no half-closed state: if either side closes, both are closed.
    pub(crate) async fn splice(&self, stream: impl Stream) {
        let (mut reader, mut writer) = split(stream);
        let outward = async {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                self.send(Frame::Input(buffer[..count].to_vec().try_into().ok()?)).await.ok()?;
            }
            self.send(Frame::InputEnd).await.ok()?;
            sleep(LAST_FRAMES_WAIT).await;
            Some(())
        };
        let inward = async {
            while let Ok(Frame::Input(bytes)) = self.receive().await {
                writer.write_all(&bytes).await.ok()?;
            }
            writer.flush().await.ok()
        };
        tokio::select! {
            // After a failed send, the frames that have arrived are still passed on.
            Some(()) = outward => {}
            _ = inward => {}
        }
    }
}
