//! The key `health` of the service file.

use hedgerow_core::base::bounded::{List, OverLimit, Text};
use hedgerow_core::service::health::{Check, Health, LocalPort, PATH_BYTES_MAX};
use hedgerow_core::service::spec::{COMMAND_WORDS_MAX, Word};
use hedgerow_core::trust::record::Name;
use serde::{Deserialize, Deserializer, de};

use crate::orders::amount::Millis;

/// The names of this board in a URL.
const LOCAL_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

#[derive(Deserialize, Debug)]
#[serde(try_from = "Table")]
pub(super) struct HealthTable(pub(super) Health);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "keys such as `tcp` and `every`")]
struct Table {
    http: Option<Url>,
    tcp: Option<TcpPort>,
    command: Option<List<Word, COMMAND_WORDS_MAX>>,
    every: Option<Millis>,
    timeout: Option<Millis>,
    fail_after: Option<u16>,
    grace: Option<Millis>,
}

impl TryFrom<Table> for HealthTable {
    type Error = &'static str;

    fn try_from(table: Table) -> Result<Self, Self::Error> {
        let check = match (table.http, table.tcp, table.command) {
            (Some(Url { port, path }), None, None) => Check::Http { port, path },
            (None, Some(TcpPort(port)), None) => Check::Tcp(port),
            (None, None, Some(words)) => Check::Command(words),
            _ => {
                return Err(
                    "a health check has one of `http`, `tcp` and `command`, as in { tcp = \"${PORT_MQTT}\" }",
                );
            }
        };
        let millis = |time: Option<Millis>, default| time.map_or(default, |time| time.0);
        Ok(Self(Health {
            check,
            every_ms: millis(table.every, 5_000),
            timeout_ms: millis(table.timeout, 3_000),
            fail_after: table.fail_after.unwrap_or(3),
            grace_ms: millis(table.grace, 30_000),
        }))
    }
}

/// An address of this board: `http://127.0.0.1:${PORT_HTTP}/healthz`.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Url {
    port: LocalPort,
    path: Text<PATH_BYTES_MAX>,
}

#[derive(Debug, thiserror::Error)]
enum UrlError {
    #[error(
        "`{0}` does not lead to the service on its own board: write for instance \"http://127.0.0.1:${{PORT_HTTP}}/healthz\""
    )]
    Elsewhere(String),
    #[error("`{0}`: only the port can be a variable")]
    Variable(String),
    #[error("the path is too long: {0}")]
    TooLong(OverLimit),
}

impl TryFrom<String> for Url {
    type Error = UrlError;

    fn try_from(text: String) -> Result<Self, UrlError> {
        let wrong = || UrlError::Elsewhere(text.clone());
        let rest = text.strip_prefix("http://").ok_or_else(wrong)?;
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some(parts) if !authority.ends_with(']') => parts,
            _ => (authority, "80"),
        };
        let port = local_port(port).filter(|_| LOCAL_HOSTS.contains(&host)).ok_or_else(wrong)?;
        if path.contains("${") {
            return Err(UrlError::Variable(text));
        }
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        let path = Text::try_from(path.as_str());
        path.map(|path| Self { port, path }).map_err(UrlError::TooLong)
    }
}

/// `"${PORT_MQTT}"`, `"1883"` or `1883`.
struct TcpPort(LocalPort);

impl<'de> Deserialize<'de> for TcpPort {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum RawValue {
            Number(u16),
            Text(String),
        }
        let port = match RawValue::deserialize(from) {
            Ok(RawValue::Number(number)) => local_port(&number.to_string()),
            Ok(RawValue::Text(text)) => local_port(&text),
            Err(_) => None,
        };
        let wrong = "`tcp` is a port of the service, such as \"${PORT_MQTT}\" or 1883";
        port.map(Self).ok_or_else(|| de::Error::custom(wrong))
    }
}

/// The port that a text names: `${PORT_HTTP}` or a number.
fn local_port(text: &str) -> Option<LocalPort> {
    let variable = text.strip_prefix("${PORT_").and_then(|rest| rest.strip_suffix('}'));
    match variable {
        // The names of ports have no capitals in a service file.
        Some(name) => Name::try_from(name.to_ascii_lowercase().as_str()).ok().map(LocalPort::Named),
        None => text.parse().ok().filter(|number| *number > 0).map(LocalPort::Number),
    }
}
