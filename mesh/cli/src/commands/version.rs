//! `version`: the versions of this program and of the running board.

use hedgerow::control::schema::ExtendedVersion;

use crate::base::context::Context;
use crate::base::exit::{Exit, Outcome};
use crate::base::output::Versions;
use crate::base::text;

/// Shows the versions of this program and of the daemon, if one runs.
///
/// # Errors
/// Standard output cannot be written.
pub(crate) async fn version(context: &Context) -> Outcome {
    let daemon = match context.client().get::<ExtendedVersion>("/v1/version").await {
        Ok(version) => Some(version),
        Err(failure) if failure.exit == Exit::NoDaemon || context.is_client() => None,
        Err(failure) => return Err(failure),
    };
    let versions = Versions { program: ExtendedVersion::of_this(), daemon };
    context.show(&versions, |versions| {
        let program = &versions.program;
        let answer = match &versions.daemon {
            Some(daemon) if context.is_client() => {
                format!("hedgerow {}\nThe entry board has {}.", line(program), line(daemon))
            }
            Some(daemon) if daemon != program => format!(
                "hedgerow {}\nThe running board has {}; restart it to update it.",
                line(program),
                line(daemon)
            ),
            _ => format!("hedgerow {}", line(program)),
        };
        text::wrap(&answer, 2)
    })
}

fn line(it: &ExtendedVersion) -> String {
    let commit = it.commit.as_ref().map(|commit| format!(", commit {commit}")).unwrap_or_default();
    format!("{}, wire {}-{}, {}{commit}", it.version, it.wire_min, it.wire_max, it.arch)
}
