//! The `filters` parameter of a request. For each key, one value must match. For `label`, all values must match.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::view::Entry;

/// The keys for lists of containers.
pub(super) const CONTAINER_KEYS: &[&str] =
    &["ancestor", "health", "id", "label", "name", "network", "status"];
/// The keys for events.
pub(super) const EVENT_KEYS: &[&str] = &["container", "event", "image", "label", "scope", "type"];
/// The keys for lists of networks.
pub(crate) const NETWORK_KEYS: &[&str] = &["driver", "id", "name", "scope"];

#[derive(Debug, Default)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

/// Clients write the values of a key in either form.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

/// Why the filters of a request are refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FilterError {
    #[error("invalid filter: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid filter '{}': Hedgerow knows {}", .0, .1.join(", "))]
    Key(String, &'static [&'static str]),
}

impl Filters {
    pub(crate) fn read(text: &str, keys: &'static [&'static str]) -> Result<Self, FilterError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let read = |(key, values): (String, Values)| match values {
            _ if !keys.contains(&&*key) => Err(FilterError::Key(key, keys)),
            Values::List(list) => Ok((key, list)),
            Values::Set(set) => Ok((key, set.into_keys().collect())),
        };
        let all: BTreeMap<String, Values> = serde_json::from_str(text)?;
        all.into_iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|values| !values.is_empty())
    }

    pub(super) fn matches_container(&self, entry: &Entry) -> bool {
        let image = &entry.description.image;
        self.matches_all(|key, value| match key {
            "ancestor" | "image" => {
                image.strip_prefix(value).is_some_and(|it| it.is_empty() || it.starts_with(':'))
            }
            "container" => entry.name == value || entry.id.starts_with(value),
            "health" => entry.health().unwrap_or("none") == value,
            "id" => entry.id.starts_with(value),
            "label" => {
                let (key, wanted) =
                    value.split_once('=').map_or((value, None), |it| (it.0, Some(it.1)));
                entry
                    .description
                    .labels
                    .get(key)
                    .is_some_and(|it| wanted.is_none_or(|wanted| it == wanted))
            }
            "name" => {
                name_matches(value, &entry.name) || name_matches(value, &format!("/{}", entry.name))
            }
            "network" => entry.networks.contains_key(value),
            "status" => entry.state() == value,
            _ => true,
        })
    }

    pub(super) fn matches_event(&self, action: &str, entry: &Entry) -> bool {
        self.matches_container(entry)
            && self.matches_all(|key, value| match key {
                "event" => action == value || action.split(':').next() == Some(value),
                "scope" => value == "local",
                "type" => value == "container",
                _ => true,
            })
    }

    pub(crate) fn matches_network(&self, name: &str, id: &str) -> bool {
        self.matches_all(|key, value| match key {
            "driver" => value == "bridge",
            "id" => id.starts_with(value),
            "name" => name_matches(value, name),
            _ => value == "local",
        })
    }

    fn matches_all(&self, test: impl Fn(&str, &str) -> bool) -> bool {
        self.0.iter().all(|(key, values)| match key == "label" || values.is_empty() {
            true => values.iter().all(|value| test(key, value)),
            false => values.iter().any(|value| test(key, value)),
        })
    }
}

/// Whether `name` contains `pattern`. Of Docker's regular expression syntax, only `^` and `$` are supported.
fn name_matches(pattern: &str, name: &str) -> bool {
    format!("^{name}$").contains(pattern)
}
