//! The names of the instances of a service. `web.0` is another name for the first one, which boards show as `web`.

use hedgerow::control::schema::Status;
use hedgerow::net::Home;
use hedgerow::net::remote::log_files;
use hedgerow_core::service::order::Instance;

use crate::base::context::Context;
use crate::base::names::ShortName;

/// The name by which boards show the instance that the user means. A service that is called `web.0` keeps its name.
pub(crate) async fn shown(context: &Context, name: &ShortName) -> ShortName {
    let given = name.to_string();
    let Some(first) = given.strip_suffix(".0").and_then(|it| it.parse::<ShortName>().ok()) else {
        return name.clone();
    };
    let status = context.client().get::<Status>("/v1/status").await.ok();
    let exists =
        |name: &str| status.iter().flat_map(|it| &it.workloads).any(|it| it.instance == name);
    // The service may be removed, or no daemon runs.
    let has_files = || {
        Home::at(&context.home).store_of(&given).exists()
            || log_files(&context.home, &given).iter().any(|file| file.exists())
    };
    let is_service = exists(&given) || !exists(&first.to_string()) && has_files();
    if is_service { name.clone() } else { first }
}

/// Whether `name` has the form `SERVICE.NUMBER`.
pub(crate) fn is_numbered_instance(name: &str, service: &str) -> bool {
    Instance::with_ordinal(name).is_some_and(|it| *it.service == *service && it.ordinal > 0)
}
