//! Lists, reads and replaces the files in the data of an instance.
//!
//! Unlike `cp`, this does not go through a container. So it also reaches a read-only mount, and a service that crashes.

use std::collections::BTreeSet;
use std::io::{Cursor, PipeReader, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hedgerow::control::schema::{InstanceView, NodeView, ServiceState};
use hedgerow::net::remote::{Channel, CopyDetails, DataEntry, DataListing, Frame, service_task};
use hedgerow_core::service::containers::Source;
use hedgerow_core::service::order::Update;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::RESERVED;
use indicatif::HumanBytes;
use serde::Deserialize;
use tokio::time::sleep;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;
use crate::operations::backup::counted;
use crate::operations::backup::files::{self, Origin};
use crate::operations::target::{self, Target};
use crate::operations::{copy, remote};

/// The largest text that can be edited.
const TEXT_BYTES_MAX: u64 = 256 << 10;
const PATH_BYTES_MAX: usize = 1024;
/// More than the longest listing.
const LISTING_BYTES_MAX: usize = 10 << 20;
/// A read ends with its service, so one in a crash loop needs several attempts.
const ATTEMPTS_MAX: usize = 40;
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// The major and minor number of the first release that knows [`CopyDetails::data_path`].
const FIRST_RELEASE: [u32; 2] = [0, 4];

/// The instances that have a [`Turn`].
static CHANGING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// `VOLUME/PATH`, or a path in the state folder of a process. Empty: the top.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct DataPath(String);

/// A folder that is listed, or a file whose content arrives.
pub(crate) struct Reader {
    pub(crate) listing: DataListing,
    channel: Channel,
    board: NodeView,
    /// What has come with the end of the listing.
    early: Vec<u8>,
    bytes_left: u64,
}

/// A file that can be edited.
pub(crate) struct Text {
    pub(crate) text: String,
    /// The hash of the text.
    pub(crate) version: String,
    entry: DataEntry,
}

/// An instance, and the board with its files.
struct Place {
    view: InstanceView,
    board: NodeView,
}

/// The right to change an instance. Otherwise one change could stop the instance while another one writes.
struct Turn(String);

/// Reads a small file of UTF-8.
pub(crate) async fn read_text(
    context: &Context,
    name: &ShortName,
    path: &DataPath,
) -> Outcome<Text> {
    with_retries(|| try_read_text(context, name, path)).await
}

async fn with_retries<T, F: Future<Output = Outcome<T>>>(read: impl Fn() -> F) -> Outcome<T> {
    for _ in 1..ATTEMPTS_MAX {
        match read().await {
            Err(it) if matches!(&*it.code, "ended" | "not-running") => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    read().await
}

async fn try_read_text(context: &Context, name: &ShortName, path: &DataPath) -> Outcome<Text> {
    let mut reader = Reader::try_open(context, name, path, "").await?;
    let entry = reader.file(path)?.clone();
    let refused = |why: &str| {
        Failure::new(Exit::Failed, "not-a-text", format!("{} {why}: download it instead", path.0))
    };
    if reader.bytes_left > TEXT_BYTES_MAX {
        return Err(refused(&format!("has more than {}", HumanBytes(TEXT_BYTES_MAX))));
    }
    let mut bytes = Vec::new();
    while let Some(more) = reader.next().await? {
        bytes.extend(more);
    }
    let text = String::from_utf8(bytes).ok().filter(|it| !it.contains('\0'));
    let text = text.ok_or_else(|| refused("is not a text in UTF-8"))?;
    Ok(Text { version: version_of(&text), text, entry })
}

/// Replaces a text that has the version `replaces`, and returns the new version. The file keeps its owner and mode.
///
/// # Errors
/// Each error means that the text may not be saved. `changed-meanwhile`: the file has another version, and stays.
pub(crate) async fn write_text(
    context: &Context,
    (name, path): (&ShortName, &DataPath),
    (text, replaces): (&str, &str),
    restart: bool,
) -> Outcome<OrderResult<String>> {
    if text.len() as u64 > TEXT_BYTES_MAX || text.contains('\0') {
        let limit = HumanBytes(TEXT_BYTES_MAX);
        return Err(usage(format!("a text has at most {limit}, and no zero byte")));
    }
    // The board checks the version, too. This check spares the service a stop.
    let old = read_text(context, name, path).await?;
    // With the same text, this repeats an attempt whose answer was lost.
    if old.version != replaces && old.text != text {
        let message = format!("nothing was written: {} has changed since it was read", path.0);
        return Err(Failure::new(Exit::Failed, "changed-meanwhile", message));
    }
    let archive = archive_of(&old.entry, text).map_err(|it| Failure::failed(it.to_string()))?;
    let write = async |place: &Place| {
        let mut details = place.details(&path.0);
        (details.name, details.replaces) =
            (Some(old.entry.name.clone()), Some(old.version.clone()));
        place.put(context, &details, Cursor::new(archive.clone())).await
    };
    let spec = Place::find(context, name).await?.spec(context).await?;
    let ((), sequel) = change(context, (name, &spec), path, restart, write).await?;
    Ok(OrderResult { value: version_of(text), sentence: format!("{} is saved.{sequel}", path.0) })
}

/// Brings back a file or folder, as `restore --path` does.
pub(crate) async fn restore(
    context: &Context,
    (name, path): (&ShortName, &DataPath),
    origin: &Origin,
    restart: bool,
) -> Outcome<OrderResult<()>> {
    if path.0.is_empty() {
        return Err(usage("name a file or a folder".to_owned()));
    }
    let spec = Place::find(context, name).await?.spec(context).await?;
    let volume = spec.containers().and(path.0.split('/').next()).unwrap_or_default();
    // This check spares the service a stop.
    let (opened, found) = origin.open(context).await?;
    let wanted = Path::new(&path.0).to_owned();
    let listed = opened.read(move |state| files::list(state, (&wanted, ""), false, 0)).await?;
    if listed.is_none() {
        return Err(files::not_found(context, &found, Path::new(&path.0)));
    }
    let selected = path.0[volume.len()..].trim_start_matches('/');
    let write = async |place: &Place| {
        let mut details = place.details(volume);
        details.selected = Some(selected.to_owned());
        let unpack = async |archive: PipeReader| place.put(context, &details, archive).await;
        origin.extract(context, (path.as_ref(), Path::new(volume)), unpack).await
    };
    let ((selection, _), sequel) = change(context, (name, &spec), path, restart, write).await?;
    let (files, bytes) = (counted(selection.files as usize, "file"), HumanBytes(selection.bytes));
    let sentence = format!("{} is restored: {files}, {bytes}.{sequel}", path.0);
    Ok(OrderResult { value: (), sentence })
}

/// Whether a container mounts `path`, or a part of it, by itself. Such a mount keeps showing a file that was replaced.
pub(crate) fn needs_restart(spec: &ServiceSpec, path: &DataPath) -> bool {
    let all = spec.containers().unwrap_or_default().containers;
    all.iter().flat_map(|it| &it.mounts).any(|mount| {
        matches!(&mount.source, Source::Volume(it) if it.contains('/') && Path::new(it).starts_with(path))
    })
}

/// Runs `write`, and waits until the standby has the result. The instance is stopped meanwhile if that is asked for or
/// needed. Also returns a sentence about the instance.
async fn change<T>(
    context: &Context,
    (name, spec): (&ShortName, &ServiceSpec),
    path: &DataPath,
    restart: bool,
    write: impl AsyncFn(&Place) -> Outcome<T>,
) -> Outcome<(T, String)> {
    let confirmed = async |place: Place| -> Outcome<T> {
        let written = write(&place).await?;
        copy::confirm(context, &place.view.instance, Some(place.view.epoch)).await.map(|()| written)
    };
    let _turn = Turn::take(Place::find(context, name).await?.view.instance)?;
    // The change before this one may have ended since that look.
    let place = Place::find(context, name).await?;
    let is_alone = context.orders().instances_of(place.view.service()).await?.len() == 1;
    place.check_writable(is_alone || spec.later.placement.is_sharded)?;
    let (view, state) = (place.view.clone(), place.view.service_state());
    // A start would undo the order of an operator, or run a job.
    let stays = view.job.is_some()
        || matches!(state, ServiceState::Stopped | ServiceState::Stopping | ServiceState::Removing);
    let is_steady = state == ServiceState::Running && !view.failing;
    if stays || is_steady && !restart && !needs_restart(spec, path) {
        match confirmed(place).await {
            Err(failure) if failure.code == copy::OPEN_FOR_WRITING && !stays => {}
            written => return Ok((written?, String::new())),
        }
    }

    let write = async { confirmed(Place::find(context, name).await?.if_stopped()?).await };
    copy::while_stopped(context, &view, write).await
}

impl Turn {
    fn take(instance: String) -> Outcome<Self> {
        if CHANGING.lock().unwrap_or_else(PoisonError::into_inner).insert(instance.clone()) {
            return Ok(Self(instance));
        }
        let message = format!("another change of {instance} is under way: try again after that");
        Err(Failure::new(Exit::Failed, "busy", message))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        CHANGING.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

impl Reader {
    pub(crate) async fn open(
        context: &Context,
        name: &ShortName,
        path: &DataPath,
    ) -> Outcome<Self> {
        Self::filtered(context, name, path, "").await
    }

    /// Of a folder, it lists only the names that [match](DataListing::matches) the filter.
    pub(crate) async fn filtered(
        context: &Context,
        name: &ShortName,
        path: &DataPath,
        filter: &str,
    ) -> Outcome<Self> {
        with_retries(|| Self::try_open(context, name, path, filter)).await
    }

    async fn try_open(
        context: &Context,
        name: &ShortName,
        path: &DataPath,
        filter: &str,
    ) -> Outcome<Self> {
        let place = Place::find(context, name).await?;
        let mut details = place.details(&path.0);
        filter.clone_into(&mut details.filter);
        let channel = place.begin(context, Verb::GetFiles, &details).await?;
        let (board, mut line) = (place.board, Vec::new());
        while line.len() <= LISTING_BYTES_MAX {
            let bytes = match remote::receive_soon(&channel).await {
                Ok(Frame::Output(bytes)) => bytes.to_vec(),
                other => return Err(remote::connection_lost(&board, other)),
            };
            let end = bytes.iter().position(|it| *it == b'\n');
            line.extend_from_slice(&bytes[..end.unwrap_or(bytes.len())]);
            let Some(end) = end else { continue };
            let listing: DataListing =
                serde_json::from_slice(&line).map_err(|_| bad_answer(&board))?;
            let bytes_left = listing.file.as_ref().and_then(|it| it.bytes).unwrap_or(0);
            let early = bytes[end + 1..].to_vec();
            return Ok(Self { listing, channel, board, early, bytes_left });
        }
        Err(bad_answer(&board))
    }

    /// Fails for a folder.
    pub(crate) fn file(&self, path: &DataPath) -> Outcome<&DataEntry> {
        self.listing.file.as_ref().ok_or_else(|| usage(format!("`{}` is a folder", path.0)))
    }

    /// The next part of the content. None: all of it has come.
    pub(crate) async fn next(&mut self) -> Outcome<Option<Vec<u8>>> {
        if self.bytes_left == 0 {
            return Ok(None);
        }
        let mut bytes = std::mem::take(&mut self.early);
        if bytes.is_empty() {
            bytes = match remote::receive_soon(&self.channel).await {
                Ok(Frame::Output(bytes)) => bytes.to_vec(),
                other => return Err(remote::connection_lost(&self.board, other)),
            };
        }
        let left = self.bytes_left.checked_sub(bytes.len() as u64);
        self.bytes_left = left.ok_or_else(|| bad_answer(&self.board))?;
        Ok(Some(bytes))
    }
}

impl Place {
    /// The name of a service means its first instance.
    async fn find(context: &Context, name: &ShortName) -> Outcome<Self> {
        let target = Target { instance: name.to_string(), container: None };
        let view = target.known(context).await?.instances.remove(0);
        if view.is_everywhere() {
            return Err(usage(format!("{name} runs everywhere, so it has no volumes")));
        }
        let board = match view.service_state() {
            ServiceState::Stopped => target::board_of(context, &view).await?,
            _ => target::running_board(context, &view).await?,
        };
        // An older board would take the task for one about the root of a container.
        if board.version.split('.').map_while(|it| it.parse::<u32>().ok()).lt(FIRST_RELEASE) {
            let message = format!("{} runs an older version of Hedgerow: update it", board.name);
            return Err(Failure::new(Exit::Failed, "update-first", message));
        }
        Ok(Self { view, board })
    }

    async fn spec(&self, context: &Context) -> Outcome<ServiceSpec> {
        Ok(context.orders().present_revision(self.view.service()).await?.spec)
    }

    /// Another command may start the instance before the copy begins. During the copy, the board delays each start.
    fn if_stopped(self) -> Outcome<Self> {
        if self.view.service_state() == ServiceState::Stopped {
            return Ok(self);
        }
        let message =
            format!("nothing was written: {} has been started meanwhile", self.view.instance);
        Err(Failure::new(Exit::Failed, "conflict", message))
    }

    fn check_writable(&self, has_own_data: bool) -> Outcome {
        let name = self.view.service();
        if self.view.update == Some(Update::OnTrial) {
            let message = format!("a new version of {name} is on trial: try again after that");
            return Err(Failure::new(Exit::Failed, "on-trial", message));
        }
        if !has_own_data {
            let message = format!(
                "each replica of {name} has a copy of these files. To change all of them, edit the original and repeat `run`"
            );
            return Err(Failure::new(Exit::Failed, "read-only", message));
        }
        Ok(())
    }

    fn details(&self, path: &str) -> CopyDetails {
        let mut details = CopyDetails::default();
        (details.data_path, details.keeps_owners) = (Some(path.to_owned()), true);
        details.is_stopped = self.view.service_state() == ServiceState::Stopped;
        details
    }

    async fn begin(
        &self,
        context: &Context,
        verb: Verb,
        details: &CopyDetails,
    ) -> Outcome<Channel> {
        let task = service_task(&self.view.instance, verb, details).map_err(remote::refusal)?;
        remote::begin(context, &self.board, task).await
    }

    async fn put(
        &self,
        context: &Context,
        details: &CopyDetails,
        archive: impl Read + Send + 'static,
    ) -> Outcome {
        let channel = self.begin(context, Verb::PutFiles, details).await?;
        copy::put(context, &channel, &self.board, remote::send_input(&channel, Some(archive))).await
    }
}

impl TryFrom<String> for DataPath {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() > PATH_BYTES_MAX {
            return Err(format!("a path has at most {PATH_BYTES_MAX} bytes"));
        }
        let is_plain = text.split('/').all(|it| !matches!(it, "" | "." | ".."));
        match text.is_empty() || is_plain && !text.contains('\0') && !text.starts_with(RESERVED) {
            true => Ok(Self(text)),
            false => Err("write the path as VOLUME/PATH, without `.` and `..`".to_owned()),
        }
    }
}

impl AsRef<Path> for DataPath {
    fn as_ref(&self) -> &Path {
        self.0.as_ref()
    }
}

fn version_of(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_string()
}

fn archive_of(old: &DataEntry, text: &str) -> std::io::Result<Vec<u8>> {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(text.len() as u64);
    header.set_mode(old.mode);
    header.set_uid(old.owner.0.into());
    header.set_gid(old.owner.1.into());
    header.set_mtime(unix_now());
    // The receiver chooses the name.
    archive.append_data(&mut header, "text", text.as_bytes())?;
    archive.into_inner()
}

fn bad_answer(board: &NodeView) -> Failure {
    let message = format!("the answer of {} is not understood", board.name);
    Failure::new(Exit::Failed, "bad-answer", message)
}

fn usage(message: String) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}
