//! `cp`: copies files between a service and this computer, as a [tar stream](hedgerow_images::copy).

mod progress;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures::FutureExt as _;
use hedgerow::control::schema::NodeView;
use hedgerow::net::remote::{CHUNK_BYTES_MAX, Channel, CopyDetails, Frame, service_task};
use hedgerow_core::trust::remote::Verb;
use hedgerow_images::copy::{self, CopyError, Shape};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::database;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use self::progress::Copied;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::commands::exec::Signals;
use crate::operations::copy::{confirm, put, stopping_writers};
use crate::operations::remote;
use crate::operations::target::{self, Target};

/// The bytes that are read or written at once.
const BUFFER_BYTES: usize = 4 * CHUNK_BYTES_MAX;
/// No further frame is added to a write of this size.
const BATCH_BYTES_MAX: usize = 16 * CHUNK_BYTES_MAX;

/// The arguments of `cp`.
#[derive(Debug, clap::Args)]
pub(crate) struct CpArgs {
    /// Keep the owners and groups of the files. That needs root at the destination.
    #[arg(long, short)]
    archive: bool,
    /// Copy the target of the source, if that is a link.
    #[arg(long, short = 'L')]
    follow_link: bool,
    /// For a service with `everywhere`: the board on which the program runs.
    #[arg(long)]
    board: Option<String>,
    /// SERVICE[/CONTAINER]:PATH, a path on this computer, or `-` for a tar stream.
    #[allow(rustdoc::broken_intra_doc_links, reason = "this is the help")]
    source: String,
    /// The same. One of the two names a service.
    destination: String,
}

/// Copies in one of the two directions.
///
/// # Errors
/// The files before the failure stay, and each of them is complete.
pub(crate) async fn cp(context: &Context, args: CpArgs) -> Outcome {
    // Standard input cannot be read twice.
    match in_service(&args.destination).filter(|_| args.source != "-") {
        Some((target, _)) => {
            stopping_writers(context, &target, async || copy_once(context, &args).await).await
        }
        None => {
            let fetched = place_of_fetched(&args);
            copy_once(context, &args).await?;
            match fetched.filter(|file| File::open(file).is_ok_and(database::is_sqlite)) {
                Some(file) => fetch_sidecars(context, &args, &file).await,
                None => Ok(()),
            }
        }
    }
}

/// The local path of a copy out of a service. Call it before the copy.
fn place_of_fetched(args: &CpArgs) -> Option<PathBuf> {
    let (_, path) = in_service(&args.source).filter(|_| args.destination != "-")?;
    Some(place_of_copy(&args.destination, copy::name_of(path)))
}

/// Completes a fetched SQLite file, whose latest commits may be only in its WAL.
async fn fetch_sidecars(context: &Context, args: &CpArgs, file: &Path) -> Outcome {
    let Some((target, _)) = in_service(&args.source) else { return Ok(()) };
    let mut details = CopyDetails::default();
    find(context, &target, args.board.as_deref(), &mut details).await?;
    // A WAL from a later moment could corrupt the copy.
    if !details.is_stopped {
        context.note(
            "warning: the service runs, so this copy of its database may lack the latest commits, or be torn. \
             Stop the service first, or use `export`",
        );
        return Ok(());
    }

    for suffix in ["-wal", "-journal"] {
        let source = format!("{}{suffix}", args.source);
        let destination =
            format!("{}{suffix}", std::path::absolute(file).map_err(pipe_error)?.display());
        let sidecar = CpArgs { source, destination, board: args.board.clone(), ..*args };
        match copy_once(context, &sidecar).await {
            Ok(()) => {}
            Err(failure) if failure.exit == Exit::NotFound => {}
            Err(failure) => {
                let (file, why) = (file.display(), &failure.message);
                let message = format!(
                    "{file} is incomplete without its `{suffix}` file, so repeat the copy: {why}"
                );
                return Err(Failure { message, ..failure });
            }
        }
    }
    Ok(())
}

async fn copy_once(context: &Context, args: &CpArgs) -> Outcome {
    let (verb, (target, path), local) = match (
        in_service(&args.source),
        in_service(&args.destination),
    ) {
        (Some(remote_path), None) => (Verb::GetFiles, remote_path, &args.destination),
        (None, Some(remote_path)) => (Verb::PutFiles, remote_path, &args.source),
        _ => {
            return Err(usage(
                "one of the two paths needs the form SERVICE:PATH, and the other one not; begin a local path with `./`",
            ));
        }
    };
    if path.is_empty() || local.is_empty() {
        return Err(usage("a path is empty; `.` is the top of a service"));
    }
    let (is_get, is_stream) = (verb == Verb::GetFiles, local == "-");
    if is_stream && is_get && io::stdout().is_terminal() {
        return Err(usage(
            "a tar stream cannot be written to a terminal; send it to a file or a pipe",
        ));
    }
    let name = copy::name_of(if is_get { path } else { local }).to_owned();
    let mut details = CopyDetails::default();
    details.path = path.to_owned();
    details.name = (is_get || !is_stream).then(|| name.clone());
    (details.follow, details.keeps_owners) = (args.follow_link, args.archive);
    let (instance, board) = find(context, &target, args.board.as_deref(), &mut details).await?;
    let task =
        service_task(&instance, verb, &details).map_err(|_| usage("the path is too long"))?;
    let epoch = context.orders().find(&instance).await?.map(|it| it.epoch);
    let channel = remote::begin(context, &board, task).await?;
    let fetched = (is_get && !is_stream).then(|| (place_of_copy(local, &name), SystemTime::now()));
    let copied = &Copied::default();
    let transfer = async {
        match (is_get, is_stream) {
            (true, true) => receive(&channel, &board, tokio::io::stdout(), copied).await,
            (true, false) => {
                get(&channel, &board, (absolute(local)?, name), args.archive, copied).await
            }
            (false, true) => {
                let input = remote::send_input(&channel, Some(copied.counting(io::stdin())));
                put(context, &channel, &board, input).await
            }
            (false, false) => {
                let input = send(&channel, (absolute(local)?, name), args.follow_link, copied);
                put(context, &channel, &board, input).await
            }
        }
    };
    copied.show_during(context, transfer).await?;
    drop(channel);
    if let Some((copy, began)) = fetched {
        let container = details.container.as_deref();
        context.orders().note_copied((&instance, container), (path, &copy), began).await;
    }
    if is_get { Ok(()) } else { confirm(context, &instance, epoch).await }
}

/// The path that a copy with this name gets at a local destination. Call it before the copy.
fn place_of_copy(destination: &str, name: &str) -> PathBuf {
    let destination = Path::new(destination);
    if destination.is_dir() { destination.join(name) } else { destination.to_owned() }
}

/// Unpacks a tar stream in a folder of a service, with its owners.
pub(crate) async fn put_archive(
    context: &Context,
    (target, folder): (&Target, &str),
    archive: io::PipeReader,
) -> Outcome {
    let mut details = CopyDetails::default();
    (details.path, details.keeps_owners) = (folder.to_owned(), true);
    let (instance, board) = find(context, target, None, &mut details).await?;
    let task = service_task(&instance, Verb::PutFiles, &details).map_err(remote::refusal)?;
    let epoch = context.orders().find(&instance).await?.map(|it| it.epoch);
    let (channel, copied) = (remote::begin(context, &board, task).await?, Copied::default());
    let input = async {
        if remote::send_bytes(&channel, copied.counting(archive)).await? {
            let _ = channel.send(Frame::InputEnd).await;
        }
        Ok(())
    };
    copied.show_during(context, put(context, &channel, &board, input)).await?;
    drop(channel);
    confirm(context, &instance, epoch).await
}

/// Unpacks a tar stream in a folder of this computer.
pub(crate) async fn unpack_archive(folder: &str, archive: io::PipeReader) -> Outcome {
    let (path, mut from) = (absolute(folder)?, BufReader::with_capacity(BUFFER_BYTES, archive));
    on_thread(move |root| copy::unpack(root, &path, (Shape::Archive, true), &mut from)).await
}

/// As with docker, a path that begins with `/` or `.` is local, also with a colon.
fn in_service(text: &str) -> Option<(Target, &str)> {
    let (target, path) = text.split_once(':')?;
    Some((target.parse().ok()?, path))
}

/// The instance and its board. The files of a stopped service are on the board that ran it last.
async fn find(
    context: &Context,
    target: &Target,
    board: Option<&str>,
    details: &mut CopyDetails,
) -> Outcome<(String, NodeView)> {
    match target.resolve(context, board).await {
        Err(failure) if failure.code == "stopped" => {
            let mut known = target.known(context).await?;
            let instance = known.instances.remove(0);
            (details.container, details.is_stopped) = (known.container, true);
            let board = target::board_of(context, &instance).await?;
            Ok((instance.instance, board))
        }
        found => found.map(|found| {
            details.container = found.container;
            (found.instance, found.board)
        }),
    }
}

async fn get(
    channel: &Channel,
    board: &NodeView,
    (path, name): (String, String),
    keeps_owners: bool,
    copied: &Copied,
) -> Outcome {
    let mut signals = Signals::catch()?;
    let (from, to) = io::pipe().map_err(pipe_error)?;
    let to = pipe::Sender::from_owned_fd(OwnedFd::from(to)).map_err(pipe_error)?;
    let unpacked = on_thread(move |root| {
        let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
        copy::unpack(root, &path, (Shape::One(&name), keeps_owners), &mut from)?;
        io::copy(&mut from, &mut io::sink()).map(drop).map_err(CopyError::Archive)
    });
    let received = tokio::select! {
        received = receive(channel, board, to, copied) => received,
        _ = signals.next() => Err(Failure::new(Exit::Failed, "interrupted", "the copy was interrupted")),
    };
    // The pipe is closed, so the thread removes the file that is incomplete.
    let unpacked = unpacked.await;
    match received {
        Err(failure) if failure.exit != Exit::Ok => Err(failure),
        _ => unpacked,
    }
}

/// Writes the output of the task. Frames that have arrived are written together, because each write waits for another thread.
async fn receive(
    channel: &Channel,
    board: &NodeView,
    mut to: impl AsyncWrite + Unpin,
    copied: &Copied,
) -> Outcome {
    let mut batch = Vec::new();
    loop {
        let mut next = Some(channel.receive().await);
        while let Some(Ok(Frame::Output(bytes))) = &next {
            batch.extend_from_slice(bytes);
            let has_capacity = batch.len() < BATCH_BYTES_MAX;
            next = has_capacity.then(|| channel.receive().now_or_never()).flatten();
        }
        if !batch.is_empty() {
            remote::write(&mut to, &batch).await?;
            copied.add(batch.len());
            batch.clear();
        }
        let Some(last) = next else { continue };
        match last {
            Ok(Frame::Exit(0)) => return to.shutdown().await.map_err(pipe_error),
            other => return Err(remote::connection_lost(board, other)),
        }
    }
}

/// Sends local files. After a failure, no end marker is sent, so the board discards the incomplete input.
async fn send(
    channel: &Channel,
    (path, name): (String, String),
    follow: bool,
    copied: &Copied,
) -> Outcome {
    let (from, to) = io::pipe().map_err(pipe_error)?;
    let packed = on_thread(move |root| {
        copy::pack(root, (&path, &name), follow, BufWriter::with_capacity(BUFFER_BYTES, to))
    });
    if remote::send_bytes(channel, copied.counting(from)).await? {
        packed.await?;
        let _ = channel.send(Frame::InputEnd).await;
    }
    Ok(())
}

/// Starts `work` on the local files in a new thread. The thread does not keep the process from ending.
fn on_thread(
    work: impl FnOnce(&Folder) -> Result<(), CopyError> + Send + 'static,
) -> impl Future<Output = Outcome> {
    let (done, result) = oneshot::channel();
    std::thread::spawn(move || {
        let root = Folder::open_root("/").map_err(|error| CopyError::Io("/".into(), error));
        drop(done.send(root.and_then(|root| work(&root))));
    });
    async {
        result.await.map_err(|_| Failure::failed("the copy has crashed"))?.map_err(|error| {
            // The message may have names that the board has sent.
            let message = text::clean(&error.to_string());
            match error {
                CopyError::Missing(_) => Failure::new(Exit::NotFound, "not-found", message),
                _ => Failure::failed(message),
            }
        })
    }
}

/// The end of the path stays as it is, because `/` and `/.` have a meaning there.
fn absolute(path: &str) -> Outcome<String> {
    if path.starts_with('/') {
        return Ok(path.to_owned());
    }
    let here = std::env::current_dir().ok().and_then(|it| it.into_os_string().into_string().ok());
    let here = here.ok_or_else(|| usage("the current folder cannot be used; give a whole path"))?;
    Ok(format!("{here}/{path}"))
}

fn usage(message: &str) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}

fn pipe_error(error: io::Error) -> Failure {
    Failure::failed(format!("cannot pass the files on: {error}"))
}
