//! The built-in service that holds all maps and leaderships of a mesh. Its rules are in `hedgerow_messaging::maps`.

#[cfg(feature = "net")]
mod declare;
#[cfg(feature = "net")]
mod legacy;
#[cfg(feature = "net")]
mod logged_disk;
#[cfg(feature = "net")]
mod service;

use std::io;
use std::time::Duration;

use hedgerow_messaging::frames::{MESSAGE_BYTES_MAX, decode_message, encode_message};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) const SERVICE: &str = hedgerow_core::service::spec::MAPS_SERVICE;
/// The name of its calls and its watch streams. A board that needs the service has this key in its metadata.
pub(crate) const NAME: &str = ".maps";
/// An idle watch stream gets an empty update this often.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Writes one message of a watch stream, behind its length.
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let body = encode_message(message);
    stream.write_all(&[&(body.len() as u32).to_le_bytes()[..], &body].concat()).await?;
    stream.flush().await
}

pub(crate) async fn read_message<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let length = stream.read_u32_le().await? as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    decode_message(&body).ok_or(io::ErrorKind::InvalidData.into())
}
