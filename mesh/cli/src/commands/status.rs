//! The commands `status`, `nodes`, `why` and `ping`.
//!
//! They ask only the local daemon, so they also work on an isolated board. `status BOARD` is the exception.

mod ping;
mod summary;
mod tables;

use hedgerow::control::schema::{ExtendedNodeView, WhyView};

pub(crate) use self::ping::ping;
pub(crate) use self::summary::{StatusArgs, status};
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::{Exit, Outcome};
use crate::base::text;
use crate::commands::service::requirements;
use crate::commands::update;

/// Lists the members.
///
/// # Errors
/// No agent answers.
pub(crate) async fn nodes(context: &Context) -> Outcome {
    let nodes: Vec<ExtendedNodeView> = context.client().get("/v1/nodes").await?;
    // The list is useful even without the problems.
    let status: Option<hedgerow::control::schema::Status> =
        context.client().get("/v1/status").await.ok();
    let problems = status.and_then(|it| it.problems).unwrap_or_default();
    context.show(&nodes, |nodes| tables::nodes(nodes, &problems))
}

/// Shows everything that is known about one object.
///
/// # Errors
/// No agent answers, or there is no such object.
pub(crate) async fn why(context: &Context, object: &str) -> Outcome {
    let updates = update::findings(context, object).await;
    let mut why = match context.client().get(&format!("/v1/why/{}", segment(object))).await {
        Err(failure) if failure.exit == Exit::NotFound && !updates.is_empty() => {
            WhyView { object: format!("package {object}"), findings: Vec::new() }
        }
        why => why?,
    };
    why.findings.extend(updates);
    let needs = match context.json {
        true => None,
        false => requirements::of_unable_standby(context, object).await,
    };
    context.show(&why, |why| {
        let mut lines = vec![text::wrap(&why.object, 2)];
        lines.extend(
            why.findings.iter().chain(&needs).map(|finding| text::wrap(&format!("- {finding}"), 2)),
        );
        lines.join("\n")
    })?;
    context.show_gateway().await
}
