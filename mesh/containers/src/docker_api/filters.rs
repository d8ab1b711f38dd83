//! The parameter `filters` of a request. Of the values of one key, one must fit; of those of `label`, all must.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::view::Shown;

/// The keys for lists of containers.
pub(super) const OF_CONTAINERS: &[&str] =
    &["ancestor", "health", "id", "label", "name", "network", "status"];
/// The keys for events.
pub(super) const OF_EVENTS: &[&str] = &["container", "event", "image", "label", "type"];
/// The keys for lists of networks.
pub(super) const OF_NETWORKS: &[&str] = &["driver", "id", "name", "scope"];

#[derive(Debug, Default)]
pub(super) struct Filters(BTreeMap<String, Vec<String>>);

/// Clients write the values of a key in either form.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

/// Why the filters of a request are refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("invalid filter: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid filter '{}': Hedgerow knows {}", .0, .1.join(", "))]
    Key(String, &'static [&'static str]),
}

impl Filters {
    pub(super) fn read(text: &str, keys: &'static [&'static str]) -> Result<Self, FilterError> {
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

    pub(super) fn take_container(&self, shown: &Shown) -> bool {
        let image = &shown.description.image;
        self.take(|key, value| match key {
            "ancestor" | "image" => {
                image.strip_prefix(value).is_some_and(|it| it.is_empty() || it.starts_with(':'))
            }
            "container" => shown.name == value || shown.id.starts_with(value),
            "health" => shown.health().unwrap_or("none") == value,
            "id" => shown.id.starts_with(value),
            "label" => {
                let (key, wanted) =
                    value.split_once('=').map_or((value, None), |it| (it.0, Some(it.1)));
                shown
                    .description
                    .labels
                    .get(key)
                    .is_some_and(|it| wanted.is_none_or(|wanted| it == wanted))
            }
            "name" => is_in(value, &shown.name) || is_in(value, &format!("/{}", shown.name)),
            "network" => shown.networks.contains_key(value),
            "status" => shown.state() == value,
            _ => true,
        })
    }

    pub(super) fn take_event(&self, action: &str, shown: &Shown) -> bool {
        self.take_container(shown)
            && self.take(|key, value| match key {
                "event" => action == value || action.split(':').next() == Some(value),
                "type" => value == "container",
                _ => true,
            })
    }

    pub(super) fn take_network(&self, name: &str, id: &str) -> bool {
        self.take(|key, value| match key {
            "driver" => value == "bridge",
            "id" => id.starts_with(value),
            "name" => is_in(value, name),
            _ => value == "local",
        })
    }

    fn take(&self, fits: impl Fn(&str, &str) -> bool) -> bool {
        self.0.iter().all(|(key, values)| match key == "label" || values.is_empty() {
            true => values.iter().all(|value| fits(key, value)),
            false => values.iter().any(|value| fits(key, value)),
        })
    }
}

/// Whether a name contains a text. Of Docker's regular expressions, `^` and `$` are known.
fn is_in(text: &str, name: &str) -> bool {
    format!("^{name}$").contains(text)
}
