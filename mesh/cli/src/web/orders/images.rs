//! Which services have newer images. Registries limit their requests, so the answers are kept for hours.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with};
use axum::Json;
use axum::extract::State;
use hedgerow::control::schema::InstanceView;
use hedgerow_core::base::id::Digest16;
use hedgerow_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::work::{Order, Ordered, on_own_thread};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::output::OrderResult;
use crate::web::problem::{Answer, Path};

/// How long an answer is kept, and how long a failure.
const ANSWER_LIFETIME: Duration = Duration::from_secs(6 * 3600);
const FAILURE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The last check of each service.
static CHECKS: Mutex<BTreeMap<String, Kept>> = Mutex::new(BTreeMap::new());
/// One thread renews them.
static RENEWING: Semaphore = Semaphore::const_new(1);

struct Kept {
    check: ImageCheck,
    version: Version,
    ends: Instant,
}

/// Changes with the images of a service: the digest of its order, or its epoch on a board that lacks the order.
type Version = Result<Digest16, u64>;

#[derive(Clone, Serialize, JsonSchema)]
struct ImageCheck {
    /// The images that `pull` would change.
    newer: Vec<String>,
    /// When the registries were asked, unix seconds.
    at: u64,
    /// Why that has failed.
    failure: Option<String>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let summary = "The last check for newer images of each service. Starts the checks that are due";
    ApiRouter::new().api_route("/v1/images", get_with(list, about("images", summary))).api_route(
        "/v1/services/{service}/check-images",
        post_with(check_now, about("check_images", "Ask the registries for newer images now")),
    )
}

async fn list(State(context): State<Context>) -> Answer<BTreeMap<String, ImageCheck>> {
    let mut all: Vec<InstanceView> = context.client().get("/v1/instances").await?;
    all.retain(|it| it.ordinal == 0);
    let mut checks = checks();
    checks.retain(|name, kept| {
        all.iter().any(|it| it.instance == *name && version_of(it) == kept.version)
    });
    all.retain(|it| checks.get(&it.instance).is_none_or(|kept| kept.ends <= Instant::now()));
    if !all.is_empty()
        && let Ok(permit) = RENEWING.try_acquire()
    {
        let context = context.for_caller(|_| {});
        // The work continues without this request.
        drop(on_own_thread(permit, async move || {
            for view in &all {
                let _ = check(&context, view).await;
            }
            Ok(())
        }));
    }
    Ok(Json(checks.iter().map(|(name, kept)| (name.clone(), kept.check.clone())).collect()))
}

async fn check_now(order: Order, Path(path): Path<Service>) -> Ordered<ImageCheck> {
    let work = async move |context: &Context| {
        let view = path.target(None).known(context).await?.instances.remove(0);
        let value = check(context, &view).await?;
        let sentence = match &value.newer[..] {
            [] => format!("{} is up to date.", view.service()),
            newer => format!("There is a newer {}.", newer.join(", ")),
        };
        Ok(OrderResult { value, sentence })
    };
    order.give(work).await
}

async fn check(context: &Context, view: &InstanceView) -> Outcome<ImageCheck> {
    let found = context.orders().newer_images(view.service()).await.map_err(Failure::from);
    let check = ImageCheck {
        newer: found.iter().flat_map(BTreeMap::keys).cloned().collect(),
        at: unix_now(),
        failure: found.as_ref().err().map(|it| it.message.clone()),
    };
    let ends = Instant::now() + if found.is_ok() { ANSWER_LIFETIME } else { FAILURE_LIFETIME };
    let kept = Kept { check: check.clone(), version: version_of(view), ends };
    checks().insert(view.service().to_owned(), kept);
    found.map(|_| check)
}

fn version_of(view: &InstanceView) -> Version {
    view.spec.ok_or(view.epoch)
}

fn checks() -> MutexGuard<'static, BTreeMap<String, Kept>> {
    CHECKS.lock().unwrap_or_else(PoisonError::into_inner)
}
