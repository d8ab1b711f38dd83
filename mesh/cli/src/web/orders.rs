//! The routes about services, boards and tickets.

use aide::axum::ApiRouter;

use crate::context::Context;

/// `GET` needs the role `read`, and every other method `operate`.
pub(super) fn routes() -> ApiRouter<Context> {
    ApiRouter::new()
}
