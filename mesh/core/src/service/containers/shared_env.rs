//! A second text form of [`Containers`], which has each variable once, however many containers use it.
//!
//! Many compose files give one `env_file` to all containers. This form is used only if the plain one does not fit into an
//! order, because it changes the digest, and older boards cannot read it. Values stay readable, unlike with compression, so
//! a search in the text finds the same in both forms.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Containers, ContainersError};

/// The largest plain form that this form may stand for, bytes.
pub(super) const EXPANDED_BYTES_MAX: usize = 1 << 20;
/// The quotes and separators of a variable in the plain form.
const PUNCTUATION_BYTES: usize = r#""":"","#.len();

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SharedForm {
    /// It must stay the first field: see [`has_shared_env`].
    shared_env: Vec<Group>,
    /// The containers with only their own variables.
    rest: Containers,
}

/// The variables that the same containers have in common.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    /// Their positions in the list of containers.
    containers: BTreeSet<usize>,
    env: BTreeMap<String, String>,
}

/// Whether a description is in this form.
pub(crate) fn has_shared_env(json: &str) -> bool {
    json.starts_with(r#"{"shared_env":"#)
}

impl SharedForm {
    pub(super) fn of(mut rest: Containers) -> Self {
        let mut users: BTreeMap<(String, String), BTreeSet<usize>> = BTreeMap::new();
        for (position, container) in rest.containers.iter().enumerate() {
            for variable in container.env.clone() {
                users.entry(variable).or_default().insert(position);
            }
        }

        let mut groups: BTreeMap<_, BTreeMap<String, String>> = BTreeMap::new();
        for ((name, value), positions) in users.into_iter().filter(|(_, all)| all.len() > 1) {
            for position in &positions {
                rest.containers[*position].env.remove(&name);
            }
            groups.entry(positions).or_default().insert(name, value);
        }
        let groups = groups.into_iter().map(|(containers, env)| Group { containers, env });
        Self { shared_env: groups.collect(), rest }
    }

    pub(super) fn expand(self) -> Result<Containers, ContainersError> {
        let Self { shared_env, mut rest } = self;
        let mut bytes = 0;
        for Group { containers, env } in shared_env {
            let sizes = env.iter().map(|(name, it)| name.len() + it.len() + PUNCTUATION_BYTES);
            let group_bytes: usize = sizes.sum();
            for position in containers {
                bytes += group_bytes;
                if bytes > EXPANDED_BYTES_MAX {
                    return Err(ContainersError::TooLong(bytes));
                }
                let missing = || ContainersError::Unreadable(format!("no container {position}"));
                rest.containers.get_mut(position).ok_or_else(missing)?.env.extend(env.clone());
            }
        }
        Ok(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::base::id::Keypair;
    use crate::service::containers::Container;
    use crate::service::order::samples::spec;
    use crate::trust::secrets::SecretsKey;
    use crate::wire::WIRE_LARGE_ENV;

    /// Containers that share 9.5 kB of variables. Each also has a value of its own.
    fn stack(count: usize) -> Containers {
        let container = |number: usize| {
            let shared = (0..100).map(|it| (format!("SETTING_{it}"), "x".repeat(85)));
            let own = [("SETTING_0".to_owned(), (number / 2).to_string())];
            let env = shared.chain(own).collect();
            Container { name: format!("c{number}"), env, ..Container::default() }
        };
        Containers { containers: (0..count).map(container).collect(), ..Containers::default() }
    }

    #[test]
    fn variables_are_shared_only_if_the_plain_form_does_not_fit() {
        for (count, is_shared) in [(9, false), (13, true), (64, true)] {
            let json = stack(count).to_json().unwrap();
            assert_eq!(has_shared_env(&json), is_shared);
            assert_eq!(Containers::parse(&json), Ok(stack(count)));

            let (mut plain, origin) = (spec(), Keypair::from_seed(&[1; 32]));
            plain.later.containers = Text::capped(&json);
            let encrypted = plain.clone().encrypt(&origin).unwrap();
            for spec in [&plain, &encrypted] {
                assert_eq!(spec.wire_version() == WIRE_LARGE_ENV, is_shared);
            }
            let id = encrypted.later.secrets.as_ref().unwrap().id;
            assert_eq!(
                encrypted.decrypt(&SecretsKey::derive(&origin, &plain.name, id)),
                Some(plain)
            );
        }
    }

    #[test]
    fn a_form_that_expands_too_far_or_names_no_container_is_refused() {
        let parse = |containers: BTreeSet<usize>| {
            let env = [("A".to_owned(), "x".repeat(20_000))].into();
            let form = SharedForm { shared_env: vec![Group { containers, env }], rest: stack(64) };
            Containers::parse(&serde_json::to_string(&form).unwrap())
        };
        assert!(matches!(parse((0..64).collect()), Err(ContainersError::TooLong(_))));
        assert!(matches!(parse([64].into()), Err(ContainersError::Unreadable(_))));
    }
}
