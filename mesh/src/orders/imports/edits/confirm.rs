//! Asks the board of a service what has become of the edits of an order.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::containers::EDITS;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;

use crate::orders::{Error, Result, Session};
use crate::remote::edits::{Answer, Gaps};
use crate::remote::imports::is_streamed;

/// Checks that a service which runs has the edits of its order. A board that cannot apply them starts it without them.
///
/// # Errors
/// A volume lacks its edits.
pub(in crate::orders) async fn confirm(
    session: &Session,
    spec: &ServiceSpec,
    view: &InstanceView,
) -> Result<()> {
    let (all, name) = (spec.containers().unwrap_or_default(), &spec.name);
    for (key, seed) in all.seeds.iter().filter(|(_, seed)| !is_streamed(seed)) {
        let Some(volume) = key.strip_suffix(EDITS) else { continue };
        if let Some(Answer::Volume { version, .. }) = ask(session, spec, view, volume).await?
            && version.as_ref() != Some(&seed.digest)
        {
            let why = format!(
                "{name} runs, but without the edits of its volume {volume}: {} lacks the disk space or the files, as its log \
                 says. Free some space, and give the file to `{} run` again",
                view.active, session.program
            );
            return Err(Error::refused("not-copied", why));
        }
    }
    Ok(())
}

/// Warns of the files that a rollback to `spec` has not brought back.
pub(in crate::orders) async fn warn_of_gaps(
    session: &Session,
    spec: &ServiceSpec,
    view: &InstanceView,
) {
    let (all, program) = (spec.containers().unwrap_or_default(), &session.program);
    for volume in all.seeds.keys().filter(|it| !it.ends_with(EDITS)) {
        let Ok(Some(Answer::Volume { gaps, .. })) = ask(session, spec, view, volume).await else {
            continue;
        };
        let Gaps { names, more, lacks_earlier_edits } = gaps;
        if !names.is_empty() {
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            session.warn(&format!(
                "the volume {volume} keeps the later edits of {}{more}, which a rollback cannot undo. The earlier \
                 files are set aside: `{program} prune --dry-run {}` shows where",
                clean(&names.join(", ")),
                spec.name
            ));
        }
        if lacks_earlier_edits {
            session.warn(&format!(
                "the volume {volume} has the edits of that revision, but may lack those before it. `{program} diff` \
                 compares the volume with your folder"
            ));
        }
    }
}

/// None: the board does not answer. Or the service is a job, which gets its edits only with its next run.
async fn ask(
    session: &Session,
    spec: &ServiceSpec,
    view: &InstanceView,
    volume: &str,
) -> Result<Option<Answer>> {
    let Some(board) = view.boards.first().filter(|_| spec.later.job.is_none()) else {
        return Ok(None);
    };
    let answer = session.first_answer(*board, &spec.name, Verb::CompareFiles, &volume).await?;
    Ok(answer.ok().map(|(answer, _)| answer))
}
