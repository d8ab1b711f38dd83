//! The keys of a service file about networks and clients: `networks`, `uses`, and `loopback` and `proxy_protocol` of a port.

use std::ops::Range;

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::networks::Access;
use hedgerow_core::trust::record::Name;
use serde::Deserialize;

use super::{File, PortEntry};

/// The name of a network.
#[derive(Deserialize, Debug)]
#[serde(try_from = "String")]
pub(super) struct Network(Name);

/// `NAME:PORT`.
#[derive(Deserialize, Debug)]
#[serde(try_from = "String")]
pub(super) struct Used(Name, u16);

#[derive(Debug, thiserror::Error)]
pub(super) enum NameError {
    #[error(
        "`{0}` cannot be the name of a network: use up to 63 letters, digits, `-`, `_` and `.`"
    )]
    Network(String),
    #[error("`{0}` is not a valid name with a port: write it like \"postgres:5432\"")]
    Used(String),
}

impl TryFrom<String> for Network {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        plain(&text).map(Self).ok_or(NameError::Network(text))
    }
}

impl TryFrom<String> for Used {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        let read = |(name, port): (&str, &str)| {
            Some(Self(plain(name)?, port.parse().ok().filter(|it| *it > 0)?))
        };
        let used = text.rsplit_once(':').and_then(read);
        used.ok_or(NameError::Used(text))
    }
}

fn plain(text: &str) -> Option<Name> {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    Name::try_from(text).ok().filter(|_| is_plain)
}

pub(super) fn of(file: &File) -> Access {
    let ports = |is_wanted: fn(&PortEntry) -> bool| {
        let all = file.port.iter().map(|entry| entry.get_ref());
        List::capped(all.filter(|entry| is_wanted(entry)).map(|entry| entry.name.clone()))
    };
    let mut access = Access::default();
    access.networks =
        List::capped(file.networks.iter().flat_map(|it| it.get_ref()).map(|it| it.0.clone()));
    access.uses =
        List::capped(file.uses.iter().flat_map(|it| it.get_ref()).map(|it| (it.0.clone(), it.1)));
    access.loopback = ports(|entry| entry.loopback);
    access.proxy_protocol = ports(|entry| entry.proxy_protocol);
    access
}

/// Finds a key that conflicts with other keys. Returns its position and the error message.
pub(super) fn wrong(file: &File) -> Option<(Range<usize>, String)> {
    let special = file.port.iter().find(|it| it.get_ref().loopback || it.get_ref().proxy_protocol);
    let is_everywhere = file.everywhere.as_ref().is_some_and(|it| *it.get_ref());
    let (span, message) = match (&file.networks, &file.uses, special) {
        (Some(networks), ..) if is_everywhere => (
            networks.span(),
            "a service that runs everywhere cannot be in a network: publish its ports",
        ),
        (_, Some(uses), _) if file.image.is_some() => (
            uses.span(),
            "a container needs no `uses`: it finds the names in its `networks` by itself",
        ),
        (None, Some(uses), _) => {
            (uses.span(), "`uses` needs `networks`: name the network in which the other service is")
        }
        (.., Some(port)) if file.image.is_some() => (
            port.span(),
            "a container sees the address of its client: leave `loopback` and `proxy_protocol` out",
        ),
        _ => return None,
    };
    Some((span, message.to_owned()))
}
