//! The keys of a service file for load balancing: `route`, and `protocol` and `concurrency` of a port.

use std::num::NonZeroU16;
use std::ops::Range;

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::routing::{Http, Policy, Routing};
use serde::Deserialize;

use super::File;

/// How the clients of a port are balanced.
#[derive(Deserialize, Debug, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    /// Each connection, and each client with datagrams.
    #[default]
    Tcp,
    /// Each request.
    Http,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default, expecting = "keys such as `policy` and `concurrency`")]
pub(super) struct RouteTable {
    policy: Policy,
    /// The default for each HTTP port without its own `concurrency`.
    concurrency: Option<NonZeroU16>,
}

impl File {
    /// The settings of an HTTP port with this value for `concurrency`.
    pub(super) fn http(&self, own: Option<NonZeroU16>) -> Http {
        let concurrency = own.or(self.route.as_ref().and_then(|it| it.get_ref().concurrency));
        Http { concurrency: concurrency.map_or(0, NonZeroU16::get) }
    }
}

pub(super) fn of(file: &File) -> Routing {
    let ports = file.port.iter().map(|it| it.get_ref()).filter(|it| it.protocol == Protocol::Http);
    let mut routing = Routing::default();
    routing.policy = file.route.as_ref().map(|it| it.get_ref().policy).unwrap_or_default();
    routing.http = List::capped(ports.map(|it| (it.name.clone(), file.http(it.concurrency))));
    routing
}

/// Finds a key that conflicts with other keys. `has_http`: a port of the compose file speaks HTTP.
pub(super) fn wrong(file: &File, has_http: bool) -> Option<(Range<usize>, String)> {
    let of_port = file.port.iter().find_map(|entry| {
        let port = entry.get_ref();
        let message = match port.protocol {
            Protocol::Tcp if port.concurrency.is_some() => {
                "`concurrency` counts requests: add protocol = \"http\" to this port"
            }
            Protocol::Http if port.publish.is_none() => {
                "only a published port balances requests: add a number such as publish = 8080, or remove `protocol`"
            }
            Protocol::Tcp | Protocol::Http => return None,
        };
        Some((entry.span(), message.to_owned()))
    });
    let has_http = has_http || !of(file).http.is_empty();
    let table = file.route.as_ref().filter(|it| it.get_ref().concurrency.is_some() && !has_http);
    let message = "`concurrency` counts requests, and no port speaks HTTP: give one protocol = \"http\", or `app_protocol: http` in a compose file";
    of_port.or(table.map(|it| (it.span(), message.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    fn routing(keys: &str) -> Result<Routing, String> {
        let file = parse(&format!("name = \"web\"\ncommand = [\"./web\"]\n{keys}"));
        file.map(|it| it.spec.later.routing).map_err(|it| format!("{}: {}", it.line, it.message))
    }

    #[test]
    fn a_port_has_its_own_concurrency_or_that_of_the_service() {
        let keys = r#"route = { policy = "latency", concurrency = 8 }
port = [{ name = "a", publish = 8080, protocol = "http" }, { name = "b", publish = 8081, protocol = "http", concurrency = 2 }, { name = "c" }]"#;
        let routing = routing(keys).unwrap();
        let concurrency = ["a", "b", "c"].map(|it| routing.http_of(it).map(|it| it.concurrency));
        assert_eq!((routing.policy, concurrency), (Policy::Latency, [Some(8), Some(2), None]));
    }

    #[test]
    fn a_key_without_effect_is_a_mistake() {
        for (keys, expected) in [
            ("port = [{ name = \"a\", concurrency = 2 }]", "3: `concurrency` counts requests: add"),
            ("port = [{ name = \"a\", protocol = \"http\" }]", "3: only a published port"),
            ("route = { concurrency = 2 }", "3: `concurrency` counts requests, and no port"),
            ("route = { policy = \"fast\" }", "3: unknown variant `fast`"),
            ("port = [{ name = \"a\", protocol = \"http\", concurrency = 0 }]", "3: invalid value"),
        ] {
            let error = routing(keys).unwrap_err();
            assert!(error.starts_with(expected), "{keys}\n{error}");
        }
    }
}
