//! The routes about services, boards and tickets. Each calls the function of its command.

mod backups;
mod boards;
mod files;
mod images;
mod logs;
mod revisions;
mod run;
mod services;
mod tickets;
mod work;

use aide::axum::ApiRouter;
use aide::transform::TransformOperation;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::base::context::Context;
use crate::base::names::ShortName;
use crate::operations::target::Target;

#[derive(Deserialize, JsonSchema)]
struct Service {
    /// The name of a service. An instance name such as `web.2` also works if the matching command accepts one.
    #[schemars(with = "String", regex(pattern = r"^[A-Za-z0-9._-]{1,63}$"))]
    service: ShortName,
}

/// `GET` needs the role `read`, and every other method `operate`.
pub(super) fn routes() -> ApiRouter<Context> {
    ApiRouter::new()
        .merge(run::routes())
        .merge(services::routes())
        .merge(revisions::routes())
        .merge(files::routes())
        .merge(backups::routes())
        .merge(images::routes())
        .merge(logs::routes())
        .merge(boards::routes())
        .merge(tickets::routes())
}

impl Service {
    fn target(&self, container: Option<ShortName>) -> Target {
        Target { instance: self.service.to_string(), container: container.map(|it| it.to_string()) }
    }
}

/// The description of a route.
fn about(
    id: &'static str,
    summary: &'static str,
) -> impl FnOnce(TransformOperation<'_>) -> TransformOperation<'_> {
    move |operation| operation.id(id).summary(summary).tag("orders")
}
