//! Docker's `external` volumes, through which projects share files.
//!
//! Each service has volumes of its own. So a second project with the same external volume would get an empty one, and is
//! refused.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use hedgerow_compose::{Compose, Files};

use super::specs::volumes_of;
use super::{Error, Result, Revision, Session, history, left_behind};

/// The Docker name of each external volume that a container mounts, by its key in the file.
pub(super) fn of_project(
    files: &Files,
    compose: &Compose,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>> {
    // This spares most projects a further reading of their files.
    if !compose.sources.iter().any(|source| source.text.contains("external")) {
        return Ok(BTreeMap::new());
    }
    let (mut names, mounted) =
        (files.resolve(variable)?.external_names, volumes_of(&compose.containers));
    names.retain(|key, _| mounted.contains(key));
    Ok(names)
}

/// Refuses an external volume that is new in `service`, and whose files another service has.
pub(super) async fn refuse_shared(
    session: &Session,
    service: &str,
    external: &BTreeMap<String, String>,
) -> Result<()> {
    if external.is_empty() {
        return Ok(());
    }
    let present = left_behind::containers_of(session, service).await?.unwrap_or_default();
    let present = volumes_of(&present);
    let new = Vec::from_iter(external.iter().filter(|(key, _)| !present.contains(*key)));
    if new.is_empty() {
        return Ok(());
    }

    let mut others = session.board.instances().await?;
    others.retain(|it| it.ordinal == 0 && it.instance != service);
    let histories =
        try_join_all(others.iter().map(|it| history::read(session, &it.instance, false))).await?;
    for (key, name) in new {
        let mut revisions = histories.iter().filter_map(|history| history.current());
        if let Some(owner) = revisions.find(|revision| has_volume(revision, name)) {
            let (owner, why) = (&owner.service, "Services do not share volumes, so");
            let message = format!(
                "the external volume `{name}` belongs to {owner}. {why} {service} would get an empty one. To share \
                 the files, make both one project with `include`. For a separate volume, remove `external` from `{key}`. \
                 If {service} has had its own copy, `--resume` continues with that"
            );
            session.refuse(Error::refused("shared-volume", message))?;
        }
    }
    Ok(())
}

/// Docker calls a volume that is not external `PROJECT_KEY`.
fn has_volume(revision: &Revision, name: &str) -> bool {
    let key = name.strip_prefix(&*revision.service).and_then(|rest| rest.strip_prefix('_'));
    let own = volumes_of(&revision.spec.containers().unwrap_or_default());
    revision.written.external_volumes.contains(name) || key.is_some_and(|key| own.contains(key))
}
