//! Asks the board of a service what has become of the edits of an order.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::containers::EDITS;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;

use crate::orders::{Error, Orders, Result};
use crate::remote::edits::Answer;
use crate::remote::imports::is_streamed;
use crate::remote::pipe::Pipe;

/// Checks that a service which runs has the edits of its order. A board that cannot apply them starts it without them.
///
/// # Errors
/// A volume lacks its edits.
pub(in crate::orders) async fn confirm(
    orders: &Orders,
    spec: &ServiceSpec,
    view: &InstanceView,
) -> Result<()> {
    let (all, name) = (spec.containers().unwrap_or_default(), &spec.name);
    let Some(board) = view.boards.first().filter(|_| spec.later.job.is_none()) else {
        return Ok(());
    };
    for (key, seed) in all.seeds.iter().filter(|(_, seed)| !is_streamed(seed)) {
        let Some(volume) = key.strip_suffix(EDITS) else { continue };
        if let Ok(channel) = orders.task_for(*board, name, Verb::CompareFiles, &volume).await?
            && let Ok(Answer::Volume { version, .. }) = Pipe::of_asker(&channel).expect_json().await
            && version.as_ref() != Some(&seed.digest)
        {
            let why = format!(
                "{name} runs, but without the edits of its volume {volume}: {} lacks the disk space or the files, as its log \
                 says. Free some space, and give the file to `{} run` again",
                view.active, orders.program
            );
            return Err(Error::refused("not-copied", why));
        }
    }
    Ok(())
}
