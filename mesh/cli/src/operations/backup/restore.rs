//! Restores the services of a backup into the mesh.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use hedgerow::orders::{Error, OpenPart, Orders, Part, Restored};
use hedgerow_backup::{Content, Repository};
use hedgerow_core::trust::record::Name;

use super::contents::{self, Description};
use super::plan::{Chosen, Plan};
use crate::base::context::Context;
use crate::base::exit::Outcome;

/// Removes finished and stopped jobs from the plan. An order cannot create a job as finished or stopped, so a restore
/// could run such a job again. The verification reports descriptions that cannot be read.
pub(crate) fn skip_jobs(context: &Context, repository: &Repository, plan: &mut Plan) {
    plan.services.retain(|Chosen { name, copy, .. }| {
        let Ok(saved) = Description::read(repository, copy) else { return true };
        let Some(job) = &saved.present.spec.later.job else { return true };
        let (what, then) = match (job.schedule.is_some(), saved.stopped.is_empty()) {
            (true, true) => return true,
            (false, true) if saved.awaits_first_run => return true,
            (false, true) => ("a job that has had its one run", "It then runs again"),
            (false, false) => ("a stopped job", "It then runs once"),
            (true, false) => ("a stopped job", "It then runs only if it is due at that moment"),
        };
        let command =
            context.command(&format!("restore --from {} {name}", repository.path().display()));
        let warning =
            format!("{name} is {what}, and is left out. `{command}` restores it. {then}.");
        plan.warnings.push(warning);
        false
    });
}

/// A restore signs each order, so it skips orders that no valid operator has signed. Returns the reason for each
/// service.
pub(crate) fn skip_untrusted(
    context: &Context,
    repository: &Repository,
    plan: &mut Plan,
    (revocations, trusts): (&[String], bool),
) -> BTreeMap<String, String> {
    let mut skipped = BTreeMap::new();
    plan.services.retain(|Chosen { name, copy, backup, .. }| {
        // If a description cannot be read, the verification says why.
        let Ok(saved) = Description::read(repository, copy) else { return true };
        let Some(why) = saved.apply_revocations(revocations).distrust else { return true };
        if trusts {
            context.note(&format!("warning: {name} gets your signature, although {why}."));
        } else {
            let from = repository.path().display();
            let command = context.command(&format!("restore --from {from} {name} --at {backup}"));
            let advice = format!(
                "{why}. Read its revisions.json with `{command} --to FOLDER`. If it is right, give --trust in place of --to"
            );
            skipped.insert(name.clone(), advice);
        }
        trusts
    });
    skipped
}

pub(crate) async fn service(
    context: &Context,
    orders: &Orders,
    repository: &Repository,
    (chosen, is_new): (&Chosen, bool),
    revocations: &[String],
) -> Outcome {
    let Description { present, mut others, count, stopped, .. } =
        Description::read(repository, &chosen.copy)?.apply_revocations(revocations);
    let mut restored = Restored::default();
    for (ordinal, item) in contents::states(&chosen.copy) {
        restored.states.push(contents::state(repository, &chosen.copy, (ordinal, item))?);
    }
    restored.parts = parts(repository, chosen);
    let mut revision = present.clone();
    if !revision.is_everywhere && revision.spec.later.placement.instances() != count {
        revision.spec.later.placement.count = count;
    }
    let started = orders.restore_revision(&revision, &restored).await;
    // The order is stored even if the service does not start.
    if started.is_err() && (!is_new || orders.instances_of(&chosen.name).await?.is_empty()) {
        return Ok(started.map(drop)?);
    }
    // Each shard now has its state. Shards that `scale` had removed are scaled away again, so that `start` leaves them
    // stopped.
    let shards = present.spec.later.placement.instances();
    let is_scaled = present.spec.later.placement.is_sharded && shards < count;
    if is_scaled && started.is_ok() && (shards..count).all(|it| stopped.contains(&it)) {
        orders.scale(&Name::capped(&chosen.name), shards.into()).await?;
    }
    let is_stopped = stopped.len() >= count.into();
    let warn = |name: &str| context.warn(&format!("{name} is stopped, as it was in the backup"));
    if is_stopped {
        orders.stop(&Name::capped(&chosen.name)).await?;
        warn(&chosen.name);
    } else {
        for ordinal in stopped {
            let instance = format!("{}.{ordinal}", chosen.name);
            orders.stop(&Name::capped(&instance)).await?;
            warn(&instance);
        }
    }
    others.push(present);
    if is_new && let Err(error) = orders.import_revisions(&others).await {
        context.note(&format!("warning: {} has lost its history: {error}", chosen.name));
    }
    match started {
        Err(Error::NotRunning { .. }) if is_stopped => Ok(()),
        started => Ok(started.map(drop)?),
    }
}

fn parts(repository: &Repository, chosen: &Chosen) -> Option<(Vec<Part>, OpenPart)> {
    let items: BTreeMap<_, _> =
        contents::parts(&chosen.copy).map(|(part, item)| (part, item.clone())).collect();
    let (parts, repository) = (Vec::from_iter(items.keys().cloned()), repository.clone());
    let open: OpenPart = Arc::new(move |part| {
        let item = items.get(part).ok_or(io::ErrorKind::NotFound)?;
        let content = repository.pack_set(&item.shelf).and_then(|packs| Content::new(packs, item));
        Ok(Box::new(content.map_err(io::Error::other)?))
    });
    (!parts.is_empty()).then_some((parts, open))
}
