//! The files in the volumes of a service. They may hold secrets, so each route is a `POST` and needs the role `operate`.

use std::io;

use aide::axum::ApiRouter;
use aide::axum::routing::post_with;
use aide::transform::TransformOperation;
use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::stream;
use hedgerow::net::remote::{DataEntry, DataListing};
use hedgerow_backup::Repository;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::backups::WhichBackup;
use super::work::{Order, Ordered, ask, ask_backups};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::backup::files::{self, File, Origin, Saved};
use crate::operations::backup::job;
use crate::operations::target::{self, Target};
use crate::operations::volumes::{self, DataPath, Reader};
use crate::web::guard::busy;
use crate::web::openapi::answers_with;
use crate::web::problem::{Answer, Body, Path, Problem};

/// The maximum number of concurrent downloads.
const DOWNLOADS_MAX: usize = 4;
const FILTER_CHARS_MAX: usize = 255;
const BYTES: &str = "application/octet-stream";

static DOWNLOADS: Semaphore = Semaphore::const_new(DOWNLOADS_MAX);

/// Without `state` and `backup`, these are the present files.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WhichFolder {
    /// `VOLUME/PATH`, or a path in the state folder of a process. The default is the top.
    #[serde(default)]
    #[schemars(with = "String")]
    path: DataPath,
    /// A `state` of `/v1/states/{service}`, or a time as for `hedgerow restore --at`.
    state: Option<String>,
    backup: Option<WhichBackup>,
    /// Lists only the names that have each of these words, in any case.
    #[serde(default)]
    #[schemars(length(max = FILTER_CHARS_MAX))]
    filter: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WhichFile {
    /// `VOLUME/PATH`, or a path in the state folder of a process.
    #[schemars(with = "String")]
    path: DataPath,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WriteOrder {
    /// A file that exists.
    #[schemars(with = "String")]
    path: DataPath,
    text: String,
    /// The `version` that was read. If the file has another one, the answer is `changed-meanwhile`.
    replaces: String,
    /// Stop the instance before the change, and start it afterwards.
    #[serde(default)]
    restart: bool,
}

/// Set either `state` or `backup`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RestorePathOrder {
    /// A file or a folder.
    #[schemars(with = "String")]
    path: DataPath,
    /// A `state` of `/v1/states/{service}`, or a time as for `hedgerow restore --at`.
    state: Option<String>,
    backup: Option<WhichBackup>,
    /// Stop the instance before the change, and start it afterwards.
    #[serde(default)]
    restart: bool,
}

#[derive(Serialize, JsonSchema)]
struct FolderListing {
    /// In no order.
    entries: Vec<FolderEntry>,
    /// Whether the folder has further entries.
    is_cut: bool,
}

#[derive(Serialize, JsonSchema)]
struct FolderEntry {
    name: String,
    /// `file`, `folder` or `link`.
    kind: &'static str,
    /// The length of a file.
    bytes: Option<u64>,
    /// When it was last changed, unix seconds.
    at: u64,
}

#[derive(Serialize, JsonSchema)]
struct FileText {
    text: String,
    /// Changes with the text.
    version: String,
    /// Whether each change restarts the instance, because a container mounts this file by itself.
    needs_restart: bool,
}

#[derive(Serialize, JsonSchema)]
struct Written {
    /// The new version of the file.
    version: String,
}

pub(super) fn routes() -> ApiRouter<Context> {
    fn about_download(operation: TransformOperation<'_>) -> TransformOperation<'_> {
        answers_with(about("download_file", "Download a file")(operation), BYTES, "The content.")
    }
    let routes = [
        ("list", post_with(list, about("list_files", "List a folder of a volume"))),
        ("read", post_with(read, about("read_file", "Get a text, to edit it"))),
        ("download", post_with(download, about_download)),
        ("write", post_with(write, about("write_file", "Replace a text, unless it has changed"))),
        ("restore", post_with(restore, about("restore_file", "Bring back a file or a folder"))),
    ];
    routes.into_iter().fold(ApiRouter::new(), |all, (end, route)| {
        all.api_route(&format!("/v1/services/{{service}}/files/{end}"), route)
    })
}

async fn list(
    State(context): State<Context>,
    Path(Service { service }): Path<Service>,
    Body(WhichFolder { path, state, backup, filter }): Body<WhichFolder>,
) -> Answer<FolderListing> {
    let is_backup = backup.is_some();
    let list = async move |context: &Context| {
        if filter.chars().count() > FILTER_CHARS_MAX {
            let message = format!("a filter has at most {FILTER_CHARS_MAX} characters");
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        let Some((origin, _)) = origin(context, &service, state, backup).await? else {
            let listing = Reader::filtered(context, &service, &path, &filter).await?.listing;
            let entries = listing.file.into_iter().chain(listing.entries).map(Into::into);
            return Ok(FolderListing { entries: entries.collect(), is_cut: listing.is_cut });
        };
        let (opened, name) = origin.open(context).await?;
        let (missing, max) =
            (files::not_found(context, &name, path.as_ref()), DataListing::ENTRIES_MAX);
        let all =
            opened.read(move |state| files::list(state, (path.as_ref(), &filter), false, max + 1));
        let all = all.await?.ok_or(missing)?;
        let is_cut = all.len() > max;
        Ok(FolderListing { entries: all.into_iter().take(max).map(Into::into).collect(), is_cut })
    };
    if is_backup {
        return ask_backups(&context, list).await.map(Json);
    }
    ask(&context, list).await.map(Json)
}

async fn read(
    State(context): State<Context>,
    Path(Service { service }): Path<Service>,
    Body(WhichFile { path }): Body<WhichFile>,
) -> Answer<FileText> {
    let read = async move |context: &Context| {
        let read = volumes::read_text(context, &service, &path).await?;
        let known =
            Target { instance: service.to_string(), container: None }.known(context).await?;
        let spec = target::ordered(context, known.instances[0].service()).await;
        let needs_restart = spec.is_some_and(|it| volumes::needs_restart(&it, &path));
        Ok(FileText { text: read.text, version: read.version, needs_restart })
    };
    ask(&context, read).await.map(Json)
}

async fn download(
    State(context): State<Context>,
    Path(Service { service }): Path<Service>,
    Body(WhichFile { path }): Body<WhichFile>,
) -> Result<Response, Problem> {
    let permit = DOWNLOADS.try_acquire();
    let permit = permit.map_err(|_| busy("busy", DOWNLOADS_MAX, "downloads are under way"))?;
    let open = async move |context: &Context| {
        let reader = Reader::open(context, &service, &path).await?;
        Ok((reader.file(&path)?.bytes.unwrap_or(0), reader))
    };
    let (bytes, reader) = ask(&context, open).await?;
    let content = stream::try_unfold((reader, permit), |(mut reader, permit)| async move {
        let next = reader.next().await.map_err(|it| io::Error::other(it.message))?;
        io::Result::Ok(next.map(|bytes| (bytes, (reader, permit))))
    });
    // The length tells the caller if the file is incomplete. No browser shows such an answer as a page.
    let headers = [
        (header::CONTENT_TYPE, BYTES.to_owned()),
        (header::CONTENT_DISPOSITION, "attachment".to_owned()),
        (header::CONTENT_LENGTH, bytes.to_string()),
    ];
    Ok((headers, axum::body::Body::from_stream(content)).into_response())
}

async fn write(
    order: Order,
    Path(Service { service }): Path<Service>,
    Body(how): Body<WriteOrder>,
) -> Ordered<Written> {
    let write = async move |context: &Context| {
        let (file, change) = ((&service, &how.path), (&*how.text, &*how.replaces));
        let result = volumes::write_text(context, file, change, how.restart).await?;
        Ok(result.map(|version| Written { version }))
    };
    order.give(write).await
}

async fn restore(
    order: Order,
    Path(Service { service }): Path<Service>,
    Body(RestorePathOrder { path, state, backup, restart }): Body<RestorePathOrder>,
) -> Ordered {
    let restore = async move |context: &Context| {
        let found = origin(context, &service, state, backup).await?;
        let (origin, repository) = found.ok_or_else(one_origin)?;
        let _held = repository.as_ref().map(Repository::hold);
        volumes::restore(context, (&service, &path), &origin, restart).await
    };
    order.give_plain(restore).await
}

/// None: the request names neither.
async fn origin(
    context: &Context,
    name: &ShortName,
    state: Option<String>,
    backup: Option<WhichBackup>,
) -> Outcome<Option<(Origin, Option<Repository>)>> {
    match (state, backup) {
        (None, None) => Ok(None),
        (Some(state), None) => {
            let at =
                state.parse().map_err(|why: String| Failure::new(Exit::Usage, "usage", why))?;
            Ok(Some((Origin::State(name.clone(), Some(at)), None)))
        }
        (None, Some(backup)) => {
            let repository = job::open(context, &backup.job.to_name()).await?;
            let saved = Saved::find(context, repository.clone(), name, Some(&backup.id)).await?;
            Ok(Some((Origin::Backup(Box::new(saved)), Some(repository))))
        }
        (Some(_), Some(_)) => Err(one_origin()),
    }
}

fn one_origin() -> Failure {
    Failure::new(Exit::Usage, "usage", "give either `state` or `backup`")
}

impl From<DataEntry> for FolderEntry {
    fn from(entry: DataEntry) -> Self {
        let kind = match entry.bytes {
            Some(_) => "file",
            None if entry.is_folder => "folder",
            None => "link",
        };
        Self { name: entry.name, kind, bytes: entry.bytes, at: entry.at }
    }
}

impl From<File> for FolderEntry {
    fn from(File { path, kind, bytes, at }: File) -> Self {
        Self { name: path.rsplit('/').next().unwrap_or_default().to_owned(), kind, bytes, at }
    }
}
