//! Requests to the updater of a board.

use hedgerow::net::updates::Request;
use hedgerow_updates::{Release, Statement, Status};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};

/// Pauses the rollouts of a package: no further board starts to install its releases.
///
/// # Errors
/// There is no such package, or this folder has no operator's key.
pub(crate) async fn pause(context: &Context, name: &str) -> Outcome {
    let all = ask(context, &Request::Status).await?.releases;
    for release in found(all.iter().map(|it| &it.release).filter(|it| it.name == name), name)? {
        context.orders().announce(Statement::Pause(release.target(), release.round)).await?;
    }
    Ok(())
}

pub(crate) async fn ask(context: &Context, request: &Request) -> Outcome<Status> {
    context.client().ask_updater(request).await
}

pub(crate) fn found<'a>(
    releases: impl Iterator<Item = &'a Release>,
    what: &str,
) -> Outcome<Vec<Release>> {
    let all = Some(releases.cloned().collect::<Vec<_>>()).filter(|all| !all.is_empty());
    all.ok_or_else(|| {
        Failure::new(Exit::NotFound, "no-release", format!("there is no release of {what}"))
    })
}
