//! The names that Docker gives to the volumes of a project. Several keys with one such name are one volume.

use std::collections::{BTreeMap, BTreeSet};

use crate::decisions::Known;
use crate::error::ComposeError;
use crate::variables::{PROJECT_NAME, Variables};
use crate::warnings::Warnings;
use crate::yaml::{Key, Node};

/// The name in Docker of each volume, by its key.
pub(crate) fn docker_names(file: &Node, variables: &Variables<'_>) -> BTreeMap<String, String> {
    let project = variables.get(PROJECT_NAME).unwrap_or_default();
    let name = |(key, volume): &(Key, Node)| {
        let name = match written_name(volume) {
            Some(name) => name.to_owned(),
            None if is_external(volume) => key.name.clone(),
            None => format!("{project}_{}", key.name),
        };
        (key.name.clone(), name)
    };
    declared(file).iter().map(name).collect()
}

/// For each of the `mounted` keys that stands for the volume of another key, that other key.
///
/// A key that already has a volume keeps it, because that volume has its data.
pub(crate) fn aliases(
    (file, variables): (&Node, &Variables<'_>),
    mounted: &BTreeSet<&str>,
    known: &Known,
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let mounts = known.before.containers.iter().flat_map(|container| &container.mounts);
    let existing: BTreeSet<&str> = mounts.filter_map(|mount| mount.source.volume()).collect();
    let exists = |key: &Key| existing.contains(&*key.name) || known.resumable.contains(&key.name);

    // The first key of each name gets the volume. The order of the files must not decide that.
    let mut volumes = Vec::from_iter(declared(file));
    volumes.retain(|(key, volume)| {
        volume.get("driver_opts").is_none() && (mounted.contains(&*key.name) || exists(key))
    });
    volumes.sort_by_key(|(key, volume)| (!exists(key), is_external(volume), key.name.clone()));

    let names = docker_names(file, variables);
    let (mut first_keys, mut aliases) = (BTreeMap::new(), BTreeMap::new());
    for (key, _) in volumes {
        let name = &names[&key.name];
        let first = *first_keys.entry(name).or_insert(&key.name);
        if *first == key.name {
            continue;
        }

        if known.is_untold {
            return Err(key.at.error(format!(
                "no board reports whether `{}` or `{first}` has the data of the volume `{name}`: start a board of the service",
                key.name
            )));
        }
        if !exists(key) {
            aliases.insert(key.name.clone(), first.clone());
        } else if mounted.contains(&*key.name) {
            let text = format!(
                "`{0}` and `{first}` both name the volume `{name}`, but each already has its own files, so they stay \
                 separate. To share the files, mount `{first}` in the place of `{0}`",
                key.name
            );
            warnings.add(&key.at, text);
        }
    }
    Ok(aliases)
}

pub(crate) fn is_external(volume: &Node) -> bool {
    volume.get("external").is_some_and(|external| external.flag() != Ok(false))
}

/// Whether the file says which volume of Docker this is.
pub(crate) fn is_named(volume: &Node) -> bool {
    is_external(volume) || written_name(volume).is_some()
}

/// Older files have the name below `external`.
fn written_name(volume: &Node) -> Option<&str> {
    let name = volume.get("name").or_else(|| volume.get("external")?.get("name"))?;
    name.text().ok().filter(|name| !name.is_empty())
}

fn declared(file: &Node) -> &[(Key, Node)] {
    file.get("volumes").and_then(|volumes| volumes.map().ok()).unwrap_or_default()
}
