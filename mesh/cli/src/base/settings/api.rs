//! The settings of the API on TCP.

use std::path::PathBuf;

use axum::http::uri::Authority;

/// The settings of the server, apart from its address.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The name of the board.
    pub(crate) board: String,
    /// Further names by which it is reached.
    pub(crate) hosts: Vec<String>,
    /// The user's own certificate chain and key.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// Whether the computer may get the address later, such as from DHCP or a VPN after a boot.
    pub(crate) awaits_address: bool,
}

/// The name or address in `host:port`.
pub(crate) fn name_in(authority: &str) -> Option<String> {
    let authority: Authority =
        authority.parse().ok().filter(|_| !authority.contains(['@', '*']))?;
    Some(authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_lowercase())
}
