//! The backups that the jobs of `backup --schedule` make. A request names a job, and never a folder or a server.

use aide::axum::ApiRouter;
use aide::axum::routing::post_with;
use axum::Json;
use axum::extract::State;
use hedgerow::control::schema::InstanceView;
use hedgerow::orders::Board as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::work::{Order, Ordered, ask_backups, plain};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::backup::contents::{self, SavedState};
use crate::operations::backup::plan::Plan;
use crate::operations::backup::{job, restore};
use crate::operations::scheduled::BACKUP;
use crate::operations::states::{local, way_back};
use crate::web::problem::{Answer, Body, Path};

/// The most jobs that are listed, and the most backups of each.
const JOBS_MAX: usize = 4;
const BACKUPS_MAX: usize = 200;

/// A backup of a job.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichBackup {
    /// The name of the job.
    #[schemars(with = "String")]
    pub(super) job: ShortName,
    pub(super) id: String,
}

#[derive(Serialize, JsonSchema)]
struct BackupJob {
    job: String,
    /// Its complete backups of the service, newest first.
    backups: Vec<BackupLine>,
    /// Why backups may be missing in that list.
    failure: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct BackupLine {
    id: String,
    /// Unix seconds.
    at: u64,
    /// Why it may lack the last writes before that time.
    doubt: Option<String>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    ApiRouter::new()
        .api_route(
            "/v1/services/{service}/backups/list",
            post_with(list, about("list_backups", "List the scheduled backups of a service")),
        )
        .api_route(
            "/v1/services/{service}/backups/restore",
            post_with(restore_all, about("restore_backup", "Replace a service with its backup")),
        )
}

async fn list(State(context): State<Context>, Path(path): Path<Service>) -> Answer<Vec<BackupJob>> {
    let list = async move |context: &Context| {
        let known = path.target(None).known(context).await?;
        let all: Vec<InstanceView> = context.client().get("/v1/instances").await?;
        let mut jobs = Vec::new();
        for view in all.into_iter().filter(|it| BACKUP.looks_like(it)).take(JOBS_MAX) {
            let found = of_job(context, &view.instance, known.instances[0].service()).await;
            let (backups, failure) = found.unwrap_or_else(|it| (Vec::new(), Some(it.message)));
            jobs.push(BackupJob { job: view.instance, backups, failure });
        }
        Ok(jobs)
    };
    ask_backups(&context, list).await.map(Json)
}

async fn of_job(
    context: &Context,
    job: &str,
    service: &str,
) -> Outcome<(Vec<BackupLine>, Option<String>)> {
    let mesh = context.client().status().await?.mesh.to_string();
    let listing = job::open(context, job).await?.list()?;
    let lines = listing.backups.iter().rev().filter(|it| it.mesh == mesh).filter_map(|backup| {
        let copy = backup.services.iter().find(|it| it.name == service && it.failure.is_none())?;
        let id = backup.short_id().to_owned();
        Some(BackupLine { id, at: backup.time, doubt: copy.doubt.clone() })
    });
    let damage = listing.faults.first().map(|it| format!("a backup is damaged: {it}"));
    Ok((lines.take(BACKUPS_MAX).collect(), damage))
}

/// As `restore --from`, for one service that exists.
async fn restore_all(
    order: Order,
    Path(path): Path<Service>,
    Body(backup): Body<WhichBackup>,
) -> Ordered {
    let restore = async move |context: &Context| {
        path.target(None).known(context).await?;
        let (orders, names) = (context.orders(), [path.service.to_string()]);
        let repository = job::open(context, &backup.job.to_name()).await?;
        let _held = repository.hold();
        let mesh = context.client().status().await?.mesh.to_string();
        let mut plan = Plan::new(&repository, Some(&mesh), &names, Some(&backup.id))?;
        plan.warnings.iter().for_each(|it| context.warn(it));
        let revocations: Vec<String> = context.client().get("/v1/revocations").await?;
        let skipped =
            restore::skip_untrusted(context, &repository, &mut plan, (&revocations, false));
        let Some(chosen) = plan.services.first() else {
            let why: String = skipped.into_values().collect();
            return Err(Failure::new(Exit::Failed, "untrusted-revision", why));
        };
        context.note("The backup is verified first.");
        plan.verify(&repository, &|_| {})?;
        for (_, item) in contents::states(&chosen.copy) {
            SavedState::open(&repository, &chosen.copy, item)?;
        }
        restore::service(context, &orders, &repository, (chosen, false), &revocations).await?;
        let (time, way_back) = (local(chosen.at), way_back(context, &names).await);
        Ok(plain(format!("{} is restored from the backup of {time}. {way_back}", chosen.name)))
    };
    order.give(restore).await
}
