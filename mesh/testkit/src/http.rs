//! One request, usually HTTP, on a connection of its own. The server must close the connection after its response.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

/// Sends a request, and returns the whole response. The timeout applies to each read.
///
/// # Errors
/// The connection fails, the server is silent for too long, or the response is not UTF-8.
pub fn round_trip(mut stream: TcpStream, request: &str, timeout: Duration) -> io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Like [`round_trip`], but returns the status and the body. None if there is no valid response.
pub fn status_and_body(
    stream: TcpStream,
    request: &str,
    timeout: Duration,
) -> Option<(u16, String)> {
    let response = round_trip(stream, request, timeout).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}
