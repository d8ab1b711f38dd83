//! The routes for the revisions of a service. Only `source` has secrets, so it is a `POST` and needs the role
//! `operate`.

use std::collections::BTreeMap;

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with};
use axum::extract::State;
use axum::{Extension, Json};
use hedgerow::orders::{FileKind, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::run::Kind;
use super::work::{Optional, ask};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::revisions::{
    Hide, Listed, Shown, between, changes, choose, previous, variable_lines,
};
use crate::operations::service::{RecordedOptions, links};
use crate::web::problem::{Answer, Path, Query};
use crate::web::tokens::Role;

#[derive(Deserialize, JsonSchema)]
struct Numbered {
    /// The name of a service.
    #[schemars(with = "String")]
    service: ShortName,
    /// The number of a revision.
    number: u32,
}

#[derive(Deserialize, JsonSchema)]
struct Sides {
    /// The older revision. The default is the one before `to`.
    from: Option<u32>,
    /// The newer revision. The default is the present one.
    to: Option<u32>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WhichRevision {
    /// The default is the present one.
    revision: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
struct RevisionLine {
    number: u32,
    /// The number of the revision that it has replaced.
    previous: Option<u32>,
    /// The time of the order, unix seconds. 0: unknown.
    at: u64,
    /// The key of the operator. Empty: unknown.
    operator: String,
    /// Such as `run`, `pull` or `rollback to 3`.
    cause: String,
    /// The names of the settings that differ from the revision before. Empty for the first one.
    changes: String,
    is_present: bool,
    /// Whether its operator is revoked.
    is_revoked: bool,
    /// The digest of each image.
    images: BTreeMap<String, String>,
}

/// A revision with its secrets hidden.
#[derive(Serialize, JsonSchema)]
struct RevisionText {
    number: u32,
    /// None: it has no files.
    kind: Option<Kind>,
    files: Vec<RevisionFile>,
    /// The options of `hedgerow run`.
    options: Vec<String>,
    /// What the boards run, one setting on each line.
    settings: String,
}

#[derive(Serialize, JsonSchema)]
struct RevisionFile {
    name: String,
    text: String,
    /// Whether an edit replaces this file.
    is_main: bool,
}

#[derive(Serialize, JsonSchema)]
struct Difference {
    /// In the unified format, with secrets hidden. Empty: nothing differs.
    diff: String,
}

/// The editable files of a service, with their secrets.
#[derive(Serialize, JsonSchema)]
struct EditableText {
    kind: Kind,
    file: String,
    /// The text of `.env`. Empty: there is none, or the service runs everywhere, so that the mesh has not kept it.
    env: String,
    options: Vec<String>,
    /// The number of the present revision.
    replaces: u32,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let routes = [
        ("revisions", get_with(list, about("revisions", "List the revisions, oldest first"))),
        ("revisions/{number}", get_with(show, about("revision", "Show one revision"))),
        ("diff", get_with(diff, about("diff", "Compare two revisions"))),
        ("links", get_with(links, about("links", "The addresses that a proxy gives a service"))),
        (
            "source",
            post_with(source, about("source", "Get the real text of a service, to edit it")),
        ),
    ];
    routes.into_iter().fold(ApiRouter::new(), |all, (end, route)| {
        all.api_route(&format!("/v1/services/{{service}}/{end}"), route)
    })
}

async fn list(
    State(context): State<Context>,
    Path(path): Path<Service>,
) -> Answer<Vec<RevisionLine>> {
    let line = |all: &[Revision], it: &Revision| {
        let Listed { operator, cause, images, .. } = Listed::of(it);
        let (number, at, changes) = (it.number, it.at, changes(all, it).unwrap_or_default());
        let (previous, is_present, is_revoked) = (it.previous, it.is_present, it.is_revoked);
        RevisionLine {
            number,
            previous,
            at,
            operator,
            cause,
            changes,
            is_present,
            is_revoked,
            images,
        }
    };
    of_all(&context, path.service, move |_, all| Ok(all.iter().map(|it| line(all, it)).collect()))
        .await
}

async fn show(
    State(context): State<Context>,
    Extension(role): Extension<Role>,
    Path(path): Path<Numbered>,
) -> Answer<RevisionText> {
    let Numbered { service, number } = path;
    of_all(&context, service, move |context, all| {
        let revision = choose(context, all, Some(number))?;
        let Shown { files, options, settings, .. } = Shown::of(revision, hidden_from(role));
        let files = files.into_iter().enumerate().map(|(index, it)| RevisionFile {
            name: it.path.display().to_string(),
            text: it.text,
            is_main: index == 0,
        });
        let (kind, files, settings) = (kind_of(revision), files.collect(), settings.join("\n"));
        Ok(RevisionText { number, kind, files, options, settings })
    })
    .await
}

async fn diff(
    State(context): State<Context>,
    Path(path): Path<Service>,
    Query(sides): Query<Sides>,
    Extension(role): Extension<Role>,
) -> Answer<Difference> {
    of_all(&context, path.service, move |context, all| {
        let new = choose(context, all, sides.to)?;
        let old = if sides.from.is_some() {
            choose(context, all, sides.from)
        } else {
            previous(all, new)
        };
        Ok(Difference { diff: between((old?, new), Some(new.number), hidden_from(role)) })
    })
    .await
}

async fn source(
    State(context): State<Context>,
    Path(path): Path<Service>,
    Optional(which): Optional<WhichRevision>,
) -> Answer<EditableText> {
    of_all(&context, path.service, move |context, all| {
        let revision = choose(context, all, which.revision)?;
        let (files, options) = (&revision.written.files, RecordedOptions::among(&revision.written.options));
        let Some(kind) = kind_of(revision) else {
            let message = format!(
                "revision {} of {} has no file to edit: it came from `run --image`, an application or an older release",
                revision.number, revision.service
            );
            return Err(Failure::new(Exit::NotFound, "no-files", message));
        };
        let mut env = String::new();
        // If some variables were not stored, none are returned, because a partial list would look complete.
        if kind == Kind::Compose && revision.written.withheld.is_empty() {
            env.extend(files.iter().find(|it| it.path.as_os_str() == ".env").map(|it| &*it.text));
            env += &variable_lines(revision);
        }
        let replaces = choose(context, all, None)?.number;
        Ok(EditableText { kind, file: files[0].text.clone(), env, options, replaces })
    })
    .await
}

async fn links(
    State(context): State<Context>,
    Extension(role): Extension<Role>,
    Path(path): Path<Service>,
) -> Answer<Vec<String>> {
    // A host in a label may be a value of `.env`.
    if matches!(role, Role::Read) {
        return Ok(Json(Vec::new()));
    }
    let name = path.service.to_string();
    ask(&context, async move |it| links::behind_proxy(it, &name).await).await.map(Json)
}

/// An answer that is made from the revisions of a service.
async fn of_all<T: Send + 'static>(
    context: &Context,
    service: ShortName,
    make: impl FnOnce(&Context, &[Revision]) -> Outcome<T> + Send + 'static,
) -> Answer<T> {
    let name = service.to_name();
    ask(context, async move |it| make(it, &it.orders().revisions(&name).await?)).await.map(Json)
}

fn hidden_from(role: Role) -> Hide {
    match role {
        Role::Read => Hide::Environment,
        Role::Operate => Hide::Secrets,
    }
}

fn kind_of(revision: &Revision) -> Option<Kind> {
    let is_compose = revision.written.files.first()?.kind == FileKind::Compose;
    Some(if is_compose { Kind::Compose } else { Kind::Service })
}
