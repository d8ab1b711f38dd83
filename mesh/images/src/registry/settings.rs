//! How a board reaches registries: mirrors, proxies, and registries without a trusted certificate.
//!
//! The keys mean what they mean in the `daemon.json` of Docker.

use std::env;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;

use ipnet::IpNet;
use reqwest::{NoProxy, Proxy, Url};
use serde::Deserialize;

use super::without_port;

/// Where Docker keeps the certificates of registries.
const CERTS_DIR: &str = "/etc/docker/certs.d";
/// A proxy would resolve these addresses to the proxy's own host.
const NEVER_THROUGH_A_PROXY: &str = "localhost,127.0.0.0/8,::1";

/// The table `[registries]` in the settings of a board. By default, every registry but one on loopback needs a trusted
/// certificate, and the environment names the proxies.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Registries {
    insecure_registries: Vec<Insecure>,
    registry_mirrors: Vec<Mirror>,
    certs_dir: Option<PathBuf>,
    http_proxy: Option<ProxyUrl>,
    https_proxy: Option<ProxyUrl>,
    no_proxy: Option<String>,
}

/// Registries that may have any certificate, or no TLS.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
enum Insecure {
    /// A host with its port, as in the names of images.
    Host(String),
    Network(IpNet),
}

/// A registry that has the images of Docker Hub.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Mirror(Url);

/// The address of a proxy, perhaps with a password. Empty: no proxy, whatever the environment says.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
struct ProxyUrl(String);

impl Registries {
    /// The mirrors of this registry, in the order in which they are asked.
    pub(super) fn mirrors_of(&self, registry: &str) -> &[Mirror] {
        if registry == "docker.io" { &self.registry_mirrors } else { &[] }
    }

    /// Whether the settings list this host with its port, or a network that contains the host. May block on a DNS
    /// lookup.
    pub(super) fn is_insecure(&self, host: &str) -> bool {
        let mut addresses = None;
        self.insecure_registries.iter().any(|entry| match entry {
            Insecure::Host(listed) => listed.eq_ignore_ascii_case(host),
            Insecure::Network(network) => {
                let addresses = addresses.get_or_insert_with(|| addresses_of(host));
                addresses.iter().any(|address| network.contains(address))
            }
        })
    }

    /// The folder with the certificates for this host, with its port.
    pub(super) fn certs_of(&self, host: &str) -> PathBuf {
        self.certs_dir.clone().unwrap_or_else(|| CERTS_DIR.into()).join(host)
    }

    /// The proxies. Each setting overrides the matching environment variable.
    pub(super) fn proxies(&self) -> Vec<Proxy> {
        let url = |set: &Option<ProxyUrl>, name| {
            let set = set.as_ref().map(|it| it.0.clone());
            set.or_else(|| variable(name)).or_else(|| variable("ALL_PROXY"))
        };
        let except = self.no_proxy.clone().or_else(|| variable("NO_PROXY")).unwrap_or_default();
        let except = match except.split(',').any(|entry| entry.trim() == "*") {
            // The library applies `*` to names only, not to addresses.
            true => return Vec::new(),
            false => NoProxy::from_string(&format!("{NEVER_THROUGH_A_PROXY},{except}")),
        };
        let http = url(&self.http_proxy, "HTTP_PROXY").filter(|it| !it.is_empty());
        let https = url(&self.https_proxy, "HTTPS_PROXY").filter(|it| !it.is_empty());
        // Only a variable can be malformed. Docker ignores such a variable, too.
        let all = [http.map(Proxy::http), https.map(Proxy::https)].into_iter().flatten().flatten();
        all.map(|proxy| proxy.no_proxy(except.clone())).collect()
    }
}

impl Mirror {
    /// The host and port.
    pub(super) fn host(&self) -> &str {
        self.0.authority()
    }

    /// The URL, without a trailing `/`.
    pub(super) fn url(&self) -> &str {
        self.0.as_str().trim_end_matches('/')
    }
}

impl TryFrom<String> for Insecure {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Ok(network) = text.parse() {
            return Ok(Self::Network(network));
        }
        // Docker drops the scheme, too.
        let host = text.strip_prefix("http://").or(text.strip_prefix("https://")).unwrap_or(&text);
        match !host.contains(['/', '@', '*']) && Url::parse(&format!("http://{host}")).is_ok() {
            true => Ok(Self::Host(host.to_owned())),
            false => Err(format!(
                "{text:?} is neither a registry nor a network: write it like \"nas.lan:5000\" or \"192.168.1.0/24\""
            )),
        }
    }
}

impl TryFrom<String> for Mirror {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let url = web_address(&text).filter(|url| url.query().or(url.fragment()).is_none());
        match url {
            Some(url) if url.authority().contains('@') => {
                Err("the address of a mirror has no password: run `docker login` for the mirror")
            }
            Some(url) => Ok(Self(url)),
            None => {
                Err("write a mirror like \"https://mirror.example\" or \"http://nas.lan:5000\"")
            }
        }
    }
}

impl TryFrom<String> for ProxyUrl {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.is_empty() || web_address(&text).is_some() {
            true => Ok(Self(text)),
            false => Err("write a proxy like \"http://proxy.lan:3128\""),
        }
    }
}

impl std::fmt::Debug for ProxyUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a proxy")
    }
}

fn web_address(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Programs read the variables for proxies in upper and in lower case.
fn variable(name: &str) -> Option<String> {
    let set = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    set(name).or_else(|| set(&name.to_lowercase()))
}

/// The addresses of a host that may have a port. A name that is not found has none.
fn addresses_of(host: &str) -> Vec<IpAddr> {
    (without_port(host), 0)
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::Registries;

    #[test]
    fn an_insecure_registry_is_a_host_with_its_port_or_a_network() {
        let listed = json!({ "insecure_registries": ["http://nas.lan:5000", "192.0.2.0/25"] });
        let registries: Registries = from_value(listed).unwrap();
        for host in ["nas.lan:5000", "192.0.2.7", "192.0.2.7:5000"] {
            assert!(registries.is_insecure(host), "{host}");
        }
        assert!(!registries.is_insecure("192.0.2.200:5000"));
        let by_name: Registries =
            from_value(json!({ "insecure_registries": ["nas.lan"] })).unwrap();
        assert!(by_name.is_insecure("nas.lan") && !by_name.is_insecure("nas.lan:5000"));
    }

    #[test]
    fn a_wrong_value_gets_an_example() {
        for (wrong, message) in [
            (json!({ "insecure_registries": ["nas.lan/images"] }), "nas.lan:5000"),
            (json!({ "insecure_registries": ["192.0.2.0/40"] }), "192.168.1.0/24"),
            (json!({ "registry_mirrors": ["nas.lan:5000"] }), "http://nas.lan:5000"),
            (json!({ "registry_mirrors": ["https://me:secret@nas.lan"] }), "docker login"),
            (json!({ "https_proxy": "socks5://proxy.lan" }), "http://proxy.lan:3128"),
        ] {
            let error = from_value::<Registries>(wrong).unwrap_err().to_string();
            assert!(error.contains(message) && !error.contains("secret"), "{error}");
        }
    }
}
