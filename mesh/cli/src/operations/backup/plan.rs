//! Chooses the backup from which each service comes, and verifies all of it before anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use hedgerow::orders::Progress;
use hedgerow_backup::{Backup, Error, Item, Listing, Repository, Service};
use serde::Serialize;

use super::contents::{self, HINTS, PART};
use super::damage;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::states::{At, local};

/// The minimum length of an id prefix that selects a backup.
const ID_DIGITS_MIN: usize = 8;

/// What to restore.
pub(crate) struct Plan {
    /// The id of the newest backup that the restore may use.
    pub(crate) newest: String,
    pub(crate) services: Vec<Chosen>,
    /// The newest keys. Only a restore of everything has them.
    pub(crate) keys: Option<Item>,
    /// The services without a complete copy, each with the reason.
    pub(crate) lacking: Vec<(String, String)>,
    pub(crate) warnings: Vec<String>,
}

/// A service, and its backup.
#[derive(Clone, Serialize)]
pub(crate) struct Chosen {
    #[serde(rename = "service")]
    pub(crate) name: String,
    /// The short id.
    pub(crate) backup: String,
    /// Its time, unix seconds.
    pub(crate) at: u64,
    #[serde(skip)]
    pub(crate) copy: Service,
}

impl Plan {
    /// Each service comes from the newest backup up to `at` that has all of it. The backups of `mesh` come first.
    pub(crate) fn new(
        repository: &Repository,
        mesh: Option<&str>,
        names: &[String],
        at: Option<&str>,
    ) -> Outcome<Self> {
        let Listing { mut backups, faults, .. } = repository.list()?;
        let id = at.filter(|it| is_id(it));
        let is_named = |file: &str| id.is_none_or(|id| file.contains(&format!("/{id}")));
        if faults.iter().any(|it| is_named(&it.file)) {
            // A file that cannot be read may be the newest backup.
            let advice = "Nothing was changed. Choose another backup with `--at BACKUP`: `hedgerow backup list` names them. \
                          Or remove this one with `hedgerow backup prune DIR --remove BACKUP`.";
            return Err(damage(repository, &faults, advice));
        }
        if let Some(id) = id {
            let index = index_of(&Vec::from_iter(backups.iter().map(|it| &*it.id)), id)?;
            backups.truncate(index + 1);
        } else if let Some(time) = time_of(at)? {
            backups.retain(|it| it.time <= time);
        }
        let warning = keep_one_mesh(&mut backups, mesh.filter(|_| id.is_none()), names);
        let newest = backups
            .last()
            .ok_or_else(|| not_found(format!("there is no backup{}", old_enough(at))))?;
        let mut plan = Self {
            newest: newest.id.clone(),
            services: Vec::new(),
            keys: None,
            lacking: Vec::new(),
            warnings: Vec::from_iter(warning),
        };
        let mut wanted: BTreeSet<&String> = names.iter().collect();
        if names.is_empty() {
            let since = backups.iter().rposition(|it| it.is_whole_mesh).unwrap_or(0);
            wanted.extend(backups[since..].iter().flat_map(|it| &it.services).map(|it| &it.name));
            // If the list of services may be incomplete, only an earlier backup of the whole mesh can fill the gaps.
            if let Some(why) = newest.doubt.as_ref().filter(|_| !backups[since].is_whole_mesh) {
                let id = newest.short_id();
                plan.warnings.push(format!("the backup {id} may lack services: {why}."));
            }
            let of_mesh = backups.iter().rev().filter(|it| it.mesh == newest.mesh);
            plan.keys = of_mesh.filter_map(|it| it.keys.clone()).next();
        }
        for name in wanted {
            plan.choose(&backups, name, at)?;
        }
        match plan.lacking.first().filter(|_| !names.is_empty()) {
            Some((name, why)) => Err(not_found(format!("no backup has all of {name}: {why}"))),
            None => Ok(plan),
        }
    }

    fn choose(&mut self, backups: &[Backup], name: &str, at: Option<&str>) -> Outcome {
        let copies = backups
            .iter()
            .rev()
            .filter_map(|it| Some((it, it.services.iter().find(|it| it.name == name)?)));
        let Some((newest, first)) = copies.clone().next() else {
            let all =
                BTreeSet::from_iter(backups.iter().flat_map(|it| &it.services).map(|it| &*it.name));
            let others = match all.is_empty() {
                true => String::new(),
                false => format!(", only {}", Vec::from_iter(all).join(", ")),
            };
            return Err(not_found(format!(
                "no backup{} has a service `{name}`{others}",
                old_enough(at)
            )));
        };
        let Some((backup, copy)) = copies.clone().find(|(_, it)| it.failure.is_none()) else {
            self.lacking.push((name.to_owned(), first.failure.clone().unwrap_or_default()));
            return Ok(());
        };
        if first.failure.is_some() {
            self.warnings.push(format!(
                "the backup {} lacks {name}, so it comes from the backup {} of {}.",
                newest.short_id(),
                backup.short_id(),
                local(backup.time)
            ));
        }
        if let Some(why) = &copy.doubt {
            let advice = copies.clone().find(|(_, it)| it.is_complete()).map(|(it, _)| {
                format!(
                    " The last complete copy is of {}: `--at {}` takes it.",
                    local(it.time),
                    it.short_id()
                )
            });
            self.warnings.push(format!(
                "{name} in the backup {} may lack the newest writes: {why}.{}",
                backup.short_id(),
                advice.unwrap_or_default()
            ));
        }
        let mut copy = copy.clone();
        // Images may be saved less often than states. A blob is named by its content, so a wrong one is never used.
        let (mut needs_all, mut needs_local) = (!copy.has_images, copy.lacks_local_image);
        for (_, older) in copies.filter(|(_, it)| it.failure.is_none()) {
            let is_useful =
                needs_all && older.has_images || needs_local && !older.lacks_local_image;
            if !is_useful {
                continue;
            }
            needs_all &= !older.has_images;
            needs_local = false;
            let more = older
                .items
                .iter()
                .filter(|it| it.name.starts_with(PART) && copy.item(&it.name).is_none());
            let more: Vec<_> = more.cloned().collect();
            copy.items.extend(more);
        }
        let (name, at) = (name.to_owned(), backup.time);
        self.services.push(Chosen { name, backup: backup.short_id().to_owned(), at, copy });
        Ok(())
    }

    /// Reads every blob that the restore needs.
    pub(crate) fn verify(
        &self,
        repository: &Repository,
        progress: &dyn Fn(Progress<'_>),
    ) -> Outcome {
        let mut by_pack_set: BTreeMap<&str, BTreeMap<&str, &Item>> = BTreeMap::new();
        let items = self.services.iter().flat_map(|it| &it.copy.items).chain(&self.keys);
        for item in items.filter(|it| !it.name.starts_with(HINTS)) {
            by_pack_set.entry(&item.shelf).or_default().insert(&item.name, item);
        }
        let of = contents::bytes_of(by_pack_set.values().flat_map(|items| items.values().copied()));
        let (mut bytes, mut faults, mut failure) = (0, Vec::new(), None);
        progress(Progress::Downloading("verifying"));
        for (name, items) in by_pack_set {
            let mut packs = repository.pack_set(name)?;
            let mut count = |more| {
                bytes += more;
                progress(Progress::Bytes { bytes, of });
            };
            match items.values().try_for_each(|item| packs.verify(item, &mut count)) {
                Err(error @ (Error::Damaged(_) | Error::Missing(_))) => {
                    drop(packs);
                    faults.extend(repository.check_pack_set(name)?);
                    failure = Some(error);
                }
                verified => verified?,
            }
        }
        progress(Progress::Ended);
        let advice =
            "Nothing was changed. Name the other services, or choose another backup with --at.";
        match failure {
            None => Ok(()),
            Some(error) if faults.is_empty() => Err(error.into()),
            Some(_) => Err(damage(repository, &faults, advice)),
        }
    }
}

/// Meshes that share a folder may have services of the same name. So only the backups of `own` count, or else those of
/// the mesh with the newest backup, if they have what is asked for. Returns a warning if there are several meshes.
fn keep_one_mesh(backups: &mut Vec<Backup>, own: Option<&str>, names: &[String]) -> Option<String> {
    let newest = backups.last()?.mesh.clone();
    if backups.iter().all(|it| it.mesh == newest) {
        return None;
    }
    let suffices = |mesh: &&str| {
        let all = || backups.iter().filter(|it| it.mesh == *mesh);
        let has = |name: &String| {
            all().flat_map(|it| &it.services).any(|it| it.name == *name && it.failure.is_none())
        };
        if names.is_empty() { all().any(|it| it.is_whole_mesh) } else { names.iter().all(has) }
    };
    let chosen = own.into_iter().chain([&*newest]).find(suffices);
    backups.retain(|it| chosen.is_none_or(|mesh| it.mesh == mesh));
    let used = chosen.map_or("all of them".to_owned(), |mesh| format!("those of the mesh {mesh}"));
    Some(format!(
        "the folder has backups of several meshes, and this restore uses {used}. `--at BACKUP` chooses a backup."
    ))
}

/// The index of the only id with this prefix.
pub(crate) fn index_of(ids: &[&str], id: &str) -> Outcome<usize> {
    let mut fitting =
        (0..ids.len()).filter(|at| id.len() >= ID_DIGITS_MIN && ids[*at].starts_with(id));
    match (fitting.next(), fitting.next()) {
        (Some(index), None) => Ok(index),
        _ => Err(not_found(format!("there is no backup `{id}`"))),
    }
}

fn old_enough(at: Option<&str>) -> String {
    at.map(|at| format!(" up to {at}")).unwrap_or_default()
}

fn is_id(at: &str) -> bool {
    at.len() >= ID_DIGITS_MIN && at.bytes().all(|it| it.is_ascii_hexdigit())
}

/// The time that `--at` names, unix seconds. None: it names a backup, or is not given.
pub(crate) fn time_of(at: Option<&str>) -> Outcome<Option<u64>> {
    match at.filter(|it| !is_id(it)).map(At::from_str) {
        None => Ok(None),
        Some(Ok(At::Time(time))) => Ok(Some(time)),
        Some(_) => {
            let message = "--at needs a backup as `hedgerow backup list` names it, or a time such as \"2026-12-23 14:00\" or \"1 day ago\"";
            Err(Failure::new(Exit::Usage, "usage", message))
        }
    }
}

fn not_found(what: String) -> Failure {
    Failure::new(
        Exit::NotFound,
        "no-such-backup",
        format!("{what}. `hedgerow backup list` shows what is there"),
    )
}
