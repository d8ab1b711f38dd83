//! The host names that this server accepts.
//!
//! A foreign site can point its own name at this computer (DNS rebinding), or send requests from its pages. The headers
//! `Host` and `Origin` reveal both attacks. An IP address as `Host` is always accepted, because it cannot be rebound.

use std::net::{IpAddr, Ipv4Addr};

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};

use super::problem::Problem;
use crate::base::settings::api::{Settings, name_in};

/// All names are in lower case.
pub(super) struct Hosts {
    /// The names of this computer.
    own: Vec<String>,
    /// The names in the setting `api_hosts`.
    pub(super) named: Vec<String>,
}

impl Hosts {
    pub(super) fn new(settings: &Settings) -> Self {
        let host = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
        let names = [host, settings.board.to_lowercase()];
        let own = names.into_iter().flat_map(|name| [format!("{name}.local"), name]);
        Self { own: own.chain(["localhost".to_owned()]).collect(), named: settings.hosts.clone() }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.own.iter().chain(&self.named)
    }

    /// Refuses a request that a browser sends for another site.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_lowercase();
        let refuse = |code, message| Err(Problem::new(StatusCode::FORBIDDEN, code, message));
        // Browsers always send `Host`, so a request without it comes from a program.
        let host = headers.get(header::HOST).map(text);
        if host.as_ref().is_some_and(|host| !self.is_own(host)) {
            let message = "this server does not know that host name; if it is yours, add it to \
                           `api_hosts` in hedgerow.toml";
            return refuse("foreign-host", message);
        }
        let Some(origin) = headers.get(header::ORIGIN).map(text) else { return Ok(()) };
        // A reverse proxy may change the scheme, and the host.
        let site = origin.strip_prefix("https://").or(origin.strip_prefix("http://"));
        let is_named = |site| name_in(site).is_some_and(|name| self.named.contains(&name));
        match site.is_some_and(|site| Some(site) == host.as_deref() || is_named(site)) {
            true => Ok(()),
            false => refuse("foreign-origin", "pages of other sites may not use this API"),
        }
    }

    fn is_own(&self, host: &str) -> bool {
        name_in(host).is_some_and(|name| {
            name.parse::<IpAddr>().is_ok() || self.names().any(|it| *it == name)
        })
    }
}

/// The addresses of this computer.
pub(super) fn addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.iter().filter(|it| !it.is_link_local()).map(if_addrs::Interface::ip).collect()
}

/// An address at which others reach a server that listens on `ip`.
pub(super) fn reachable(ip: IpAddr) -> IpAddr {
    if !ip.is_unspecified() {
        return ip;
    }
    let outer = addresses().into_iter().find(|it| it.is_ipv4() && !it.is_loopback());
    outer.unwrap_or(Ipv4Addr::LOCALHOST.into())
}
