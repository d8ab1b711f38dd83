//! Brings large imports into a new service, as [its first state](crate::remote::imports).
//!
//! ```text
//! the files ─▶ an upload on one board ─▶ the order names that upload ─▶ the active takes it
//! ```
//!
//! No order exists before the upload is complete. The instance starts from it, or not at all (rule
//! `given-state-or-no-start`).

use std::io::{self, BufWriter, Read as _};
use std::path::PathBuf;

use hedgerow_compose::Import;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::containers::{Containers, Seed};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_IN_PLACE;
use hedgerow_images::{VolumeArchive, VolumeFiles, VolumeSize};
use hedgerow_volume::state::{CHUNK, CHUNKS_MAX, ENTRIES_MAX};

use crate::orders::resume::Resumed;
use crate::orders::specs::set_containers;
use crate::orders::states::upload::Uploads;
use crate::orders::states::{self, Failures, of_board};
use crate::orders::{Error, Progress, Result, Revision, Session, lifecycle, progress};
use crate::remote::blobs::PIECE_BYTES;
use crate::remote::imports::{self, is_streamed};
use crate::remote::pipe::Pipe;
use crate::remote::states::on_thread;

/// An import is large above one of these sizes. A smaller one travels as an archive, which two boards keep.
const SMALL_ENTRIES_MAX: u64 = 15_000;
const SMALL_BYTES_MAX: u64 = 1_000_000_000;
/// What an entry takes in the stream beyond its content, roughly.
const HEADER_BYTES: u64 = 768;
const ONE_INSTANCE: &str =
    "only one instance can get so much. Keep the files on each board, and name them with `--local`";
/// The digest of no bytes.
const NO_ARCHIVE: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A large import.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::orders) struct Large {
    volume: String,
    path: PathBuf,
    archive: Option<VolumeArchive>,
    files: VolumeFiles,
}

impl Large {
    /// None: the import is small, or only the board may be able to read it.
    pub(super) async fn of(
        session: &Session,
        Import { volume, path }: &Import,
        archive: Option<VolumeArchive>,
    ) -> Option<Self> {
        let (of, home) = (path.clone(), session.home.clone());
        let files = match archive.clone() {
            Some(archive) => VolumeFiles::in_archive(archive),
            None => on_thread(move || VolumeFiles::at(&of, &home)).await.ok()?.ok()?,
        };
        let VolumeSize { entries, bytes, .. } = files.size();
        (entries > SMALL_ENTRIES_MAX || bytes > SMALL_BYTES_MAX).then(|| Self {
            volume: volume.clone(),
            path: path.clone(),
            archive,
            files,
        })
    }
}

/// What an order says about a volume whose files come in a stream. It never changes, so the same command again does not
/// restart the service.
pub(super) fn seed() -> Seed {
    Seed { digest: NO_ARCHIVE.to_owned(), bytes: 0, packer: None }
}

/// Returns the imports that must be uploaded before the order. It packs those that cannot be in the first state.
///
/// # Errors
/// An import is too large for both ways.
pub(in crate::orders) async fn choose(
    session: &Session,
    spec: &mut ServiceSpec,
    imports: Vec<Large>,
    current: Option<&Revision>,
    resumed: &Resumed,
) -> Result<Vec<Large>> {
    let Some(mut all) = spec.containers().filter(|_| !imports.is_empty()) else {
        return Ok(Vec::new());
    };
    let mut found = session.find(&spec.name).await?.map(|it| it.service_state());
    if found == Some(ServiceState::Removing) && !session.is_preview() {
        lifecycle::await_surplus(session, &spec.name, 0).await?;
        found = None;
    }
    let old = current.filter(|_| found.is_some()).and_then(|it| it.spec.containers());
    let (old, wire) = (old.unwrap_or_default(), session.wire().await?);
    let mut uploaded = Vec::new();
    for import in imports {
        let (volume, fits_blob) = (&import.volume, import.files.size().fits_blob());
        let is_filled = |it: &&Seed| is_streamed(it) || !fits_blob && old.can_write(volume);
        if let Some(seed) = old.seeds.get(volume).filter(is_filled) {
            if has_further(spec) && !all.can_write(volume) {
                let why = format!("{} is a large import: {ONE_INSTANCE}", import.path.display());
                session.refuse(Error::refused("too-large", why))?;
            }
            all.seeds.insert(volume.clone(), seed.clone());
            continue;
        }
        let obstacle = match found.is_some() || !resumed.is_empty() {
            _ if wire < WIRE_IN_PLACE => Some("update all boards first".to_owned()),
            _ if resumed.volumes().contains(volume) && (all.can_write(volume) || !fits_blob) => {
                continue;
            }
            true => Some(format!(
                "only a new service can begin with so much. Import nothing into this volume, and copy the files with `{} cp -a`",
                session.program
            )),
            false => obstacle(spec, &all, volume).map(str::to_owned),
        };
        // An archive of a read-only volume also serves further instances, and the next `run` can replace it.
        if fits_blob && (obstacle.is_some() || !all.can_write(volume)) {
            let _step =
                session.step(Progress::Began(&format!("packing {}", import.path.display())));
            let seed = super::archives::pack(session, &import.path, import.archive).await;
            seed.map(|it| drop(all.seeds.insert(import.volume, it)))
                .or_else(|it| session.refuse(it))?;
        } else if let Some(why) = obstacle {
            let code = if wire < WIRE_IN_PLACE { "update-first" } else { "too-large" };
            let path = import.path.display();
            let why = format!("{path} has more than 16 GB or 524,288 files: {why}");
            session.refuse(Error::refused(code, why))?;
        } else {
            uploaded.push(import);
        }
    }
    let imports::Import { entries, bytes, .. } = describe(&uploaded);
    if entries > ENTRIES_MAX || bytes > CHUNKS_MAX * CHUNK {
        let why = format!(
            "a service holds at most {} TiB and {ENTRIES_MAX} files, and its imports have {} GB and {entries} files. Keep some on \
             each board, and name them with `--local`",
            (CHUNKS_MAX * CHUNK) >> 40,
            bytes / 1_000_000_000
        );
        session.refuse(Error::refused("too-large", why))?;
    }
    set_containers(spec, &all)?;
    Ok(uploaded)
}

/// Refuses further instances if one of the `kept` volumes is a large read-only import, which only the first one has.
pub(in crate::orders) fn check_kept(
    session: &Session,
    spec: &ServiceSpec,
    all: &Containers,
    kept: &[String],
) -> Result<()> {
    let is_large = |it: &&String| !all.can_write(it) && all.seeds.get(*it).is_some_and(is_streamed);
    let Some(volume) = kept.iter().find(is_large).filter(|_| has_further(spec)) else {
        return Ok(());
    };
    let why = format!("the volume `{volume}` is a large import: {ONE_INSTANCE}");
    session.refuse(Error::refused("too-large", why))
}

/// Why a new service cannot get this volume with its first state.
fn obstacle(spec: &ServiceSpec, all: &Containers, volume: &str) -> Option<&'static str> {
    if spec.later.log.is_none() {
        Some(
            "only a service with the write log holds so much. Set `replicate.engine` to \"log\", or keep the files on each board, and name them with `--local`",
        )
    } else if has_further(spec) && !all.can_write(volume) {
        Some(ONE_INSTANCE)
    } else {
        None
    }
}

pub(super) fn has_further(spec: &ServiceSpec) -> bool {
    spec.later.placement.instances() > 1 || spec.later.scaling.is_some()
}

fn describe(all: &[Large]) -> imports::Import {
    let sizes = || all.iter().map(|it| it.files.size());
    imports::Import {
        volumes: all.iter().map(|it| it.volume.clone()).collect(),
        entries: sizes().map(|it| it.entries).sum(),
        bytes: sizes().map(|it| it.bytes).fold(0, u64::saturating_add),
        disk: None,
    }
}

/// Uploads the imports of a new service to the first board that has the space. Adds the upload to `uploads`.
pub(in crate::orders) async fn upload(
    session: &Session,
    spec: &ServiceSpec,
    all: &[Large],
    uploads: &mut Uploads,
) -> Result<()> {
    if all.is_empty() {
        return Ok(());
    }
    let import = imports::Import { disk: spec.disk().map(str::to_owned), ..describe(all) };
    let (name, mut failures) = (&*spec.name, Failures::default());
    for board in states::boards_for(session, &[]).await?.others {
        let channel =
            match session.first_answer::<bool>(board.node, name, Verb::PutState, &import).await? {
                Ok((_, channel)) => channel,
                Err(error) => {
                    failures.add(&board, error);
                    continue;
                }
            };
        let sent = send(session, Pipe::of_asker(&channel), board.node, name, all).await;
        let state = sent.map_err(|error| match error {
            Error::Refused(error) => Error::Refused(of_board(&board, error)),
            error => error,
        })?;
        // The order would replace the data of an instance that exists.
        if session.find(name).await?.is_some() {
            return Err(Error::Conflict(format!(
                "another command has run {name} meanwhile, so this one has changed nothing"
            )));
        }
        uploads.states.push((0, state));
        uploads.bytes = import.bytes;
        return Ok(());
    }
    Err(failures.or("unreachable", "no board is up".to_owned()))
}

async fn send(
    session: &Session,
    pipe: Pipe<'_>,
    board: NodeId,
    name: &str,
    all: &[Large],
) -> Result<CheckpointId> {
    let pipe = pipe.without_work_limit();
    for import in all {
        send_volume(session, pipe, import).await?;
    }
    let _step = session.step(Progress::Began(&format!("the board reads the files of {name}")));
    progress::showing_progress(session, board, name, pipe.expect_json())
        .await
        .map_err(Error::Refused)
}

async fn send_volume(
    session: &Session,
    pipe: Pipe<'_>,
    Large { path, files, .. }: &Large,
) -> Result<()> {
    let _step = session.step(Progress::Downloading(&path.display().to_string()));
    let unreadable = |error| Error::file("read", path, error);
    let ((mut from, to), size) = (io::pipe().map_err(unreadable)?, files.size());
    let (mut bytes, of, files) = (0, size.bytes + size.entries * HEADER_BYTES, files.clone());
    let written = on_thread(move || files.write(BufWriter::with_capacity(PIECE_BYTES, to)));
    loop {
        let read = crate::remote::states::chunks::blocking(move || {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            (&mut from).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
            io::Result::Ok((from, piece.len() as u64, zstd::bulk::compress(&piece, 1)?))
        });
        let read = pipe.keep_alive(read).await.and_then(|it| it).map_err(Error::Refused)?;
        let (count, packed);
        (from, count, packed) = read.map_err(unreadable)?;
        if count == 0 {
            break;
        }
        pipe.send(&packed).await.map_err(Error::Refused)?;
        bytes += count;
        session.report(Progress::Bytes { bytes: bytes.min(of), of });
    }
    written.await.map_err(Error::Refused)?.map_err(Error::Image)?;
    pipe.send(&[]).await.map_err(Error::Refused)
}
