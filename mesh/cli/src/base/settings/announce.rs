//! The setting `announce`: multiaddrs, or the short form `HOST[:PORT]`.

use std::net::{IpAddr, SocketAddr};

use hedgerow_core::trust::ticket::ADDRESS_BYTES_MAX;

const DEFAULT_PORT: u16 = 4711;

/// The multiaddrs that one entry means.
///
/// # Errors
/// The entry is invalid. The message has examples.
pub(super) fn addresses(entry: &str) -> Result<Vec<String>, String> {
    on_port(entry, DEFAULT_PORT)
}

/// As [`addresses`], with another default port.
///
/// # Errors
/// The entry is invalid. The message has examples.
pub(crate) fn on_port(entry: &str, port: u16) -> Result<Vec<String>, String> {
    if entry.starts_with('/') {
        return Ok(vec![entry.to_owned()]);
    }
    let all = host_and_port(entry.trim(), port).map(|(host, port)| {
        vec![format!("{host}/udp/{port}/quic-v1"), format!("{host}/tcp/{port}")]
    });
    all.filter(|all| all[0].len() <= ADDRESS_BYTES_MAX).ok_or_else(|| {
        format!(
            "`{entry}` in `announce` is not a valid address: write for instance home.example.org, home.example.org:4712 or 203.0.113.7"
        )
    })
}

fn host_and_port(entry: &str, default_port: u16) -> Option<(String, u16)> {
    let plain = || entry.parse().map(|ip: IpAddr| SocketAddr::new(ip, default_port));
    if let Ok(socket) = entry.parse().or_else(|_| plain()) {
        let family = if socket.is_ipv4() { "ip4" } else { "ip6" };
        return Some((format!("/{family}/{}", socket.ip()), socket.port()));
    }
    let (name, port) = match entry.split_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (entry, default_port),
    };
    let is_name = name.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
        && name.contains(|it: char| it.is_ascii_alphabetic());
    is_name.then(|| (format!("/dns/{name}"), port))
}

#[cfg(test)]
mod tests {
    use super::addresses;

    #[test]
    fn a_host_means_both_transports() {
        let both = ["/dns/home.example.org/udp/4711/quic-v1", "/dns/home.example.org/tcp/4711"];
        assert_eq!(addresses("home.example.org").unwrap(), both);
        for (entry, last) in [
            ("hub:443", "/dns/hub/tcp/443"),
            ("203.0.113.7", "/ip4/203.0.113.7/tcp/4711"),
            ("[2001:db8::1]:9", "/ip6/2001:db8::1/tcp/9"),
            ("/dns4/hub/tcp/1", "/dns4/hub/tcp/1"),
        ] {
            assert_eq!(addresses(entry).unwrap().last().unwrap(), last);
        }
        for wrong in
            ["https://hub", "hub:port", "203.0.113", "ip4/203.0.113.7/tcp/1", &"a".repeat(200)]
        {
            assert!(addresses(wrong).unwrap_err().contains("write for instance"), "{wrong}");
        }
    }
}
