//! Finds the images of containers, and gives each its digest, so that all boards run the same.
//!
//! An image is in a registry, in a file, or in docker or podman on this board. This board imports it before the order is
//! given, and the other boards get it from here. So a running service continues during the download of its next image.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::process::Stdio;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use hedgerow_compose::not_pasted;
use hedgerow_copies::folder::last_images::Digests;
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::service::containers::{Containers, Image, Logins};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_images::{ImageError, is_path};
use hedgerow_sys::files::write_durably;
use hedgerow_sys::random_seed;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::process::Command;

use super::preview::UNREAD;
use super::revisions::History;
use super::specs::set_containers;
use super::{Error, Progress, Result, Revision, Run, Session, Source, UpdateBy, history};
use crate::board::registries;

/// The programs that may have images on this board. Both understand `save`.
pub(super) const ENGINES: [&str; 2] = ["docker", "podman"];
/// The file in the data folder with the digest that each name had when its registry answered last.
const DIGESTS: &str = "image-digests.json";
/// How many earlier digests of a tag are compared with a new one. Each costs a request, which registries count.
const COMPARED_DIGESTS_MAX: usize = 3;
/// The code of the error for an image that a pasted file cannot have.
pub(super) const NOT_PASTED: &str = "local-image";

/// Finds all images that have no digest yet. Paths of files begin in `folder`. An image that this computer lacks stays as
/// it is in the current revision of `service`. With `is_pasted`, no image comes from a file or from docker.
///
/// # Errors
/// An image was not found.
pub(super) async fn find(
    session: &Session,
    service: Option<&str>,
    containers: &mut Containers,
    folder: &Path,
    is_pasted: bool,
) -> Result<()> {
    let mut known: BTreeMap<String, String> = BTreeMap::new();
    for container in containers.containers.iter_mut().filter(|it| it.image.digest.is_empty()) {
        let image = &mut container.image;
        if let Some(digest) = known.get(&image.name) {
            image.digest.clone_from(digest);
            continue;
        }

        let name = &image.name;
        let found = if !is_path(name) {
            look_up(session, service, name, &mut containers.logins, is_pasted).await
        } else if is_pasted {
            Err(Error::refused(NOT_PASTED, not_pasted(format_args!("the image {name}"))))
        } else {
            import(session, &folder.join(name)).await
        };
        let found = match (found, service) {
            (Err(error), Some(service)) if is_absent(&error) => {
                current_digest(session, service, name, error).await
            }
            (found, _) => found,
        };

        image.digest = found.or_else(|error| session.refuse(error).map(|()| UNREAD.to_owned()))?;
        known.insert(image.name.clone(), image.digest.clone());
    }
    Ok(())
}

/// Whether this computer has no source of an image, as opposed to a source that is damaged.
fn is_absent(error: &Error) -> bool {
    match error {
        Error::File { source, .. } => source.kind() == io::ErrorKind::NotFound,
        Error::Refused(reply) => reply.code == NOT_PASTED,
        Error::Image(error) => matches!(
            error,
            ImageError::Unreachable { .. }
                | ImageError::NoSuchImage { .. }
                | ImageError::CredentialsNeeded { .. }
                | ImageError::OnlyOnBoards(_)
        ),
        _ => false,
    }
}

/// The digest that an image without a registry has in the current revision. So the files of a service can be run again on a
/// computer that never had the image.
///
/// # Errors
/// `missing`, if the service has no such image.
pub(super) async fn current_digest(
    session: &Session,
    service: &str,
    name: &str,
    missing: Error,
) -> Result<String> {
    let history = history::read(session, service, false).await.unwrap_or_default();
    let current =
        history.current().filter(|it| !it.is_revoked && it.written.local_images.contains(name));
    let containers = current.and_then(|it| it.spec.containers()).unwrap_or_default().containers;

    let Some(same) = containers.into_iter().find(|it| it.image.name == name) else {
        return Err(missing);
    };
    session.warn(&format!("{service} keeps its present image {name}: {missing}"));
    Ok(same.image.digest)
}

/// Gives each tag that has moved its `last` image again, as `docker compose up` after `down` does. A new service has no
/// version to go back to, so a new image could get no trial.
pub(super) async fn keep_moved_tags(
    session: &Session,
    spec: &mut ServiceSpec,
    last: &Digests,
) -> Result<()> {
    let Some(mut all) = spec.containers() else { return Ok(()) };
    let (service, program) = (&spec.name, &session.program);
    for (name, digest) in last {
        let has_moved = |it: &Image| it.name == *name && it.digest != *digest;
        let is_moved = all.containers.iter().any(|container| has_moved(&container.image));
        if !is_moved || !is_from_registry(session, name) {
            continue;
        }

        let old = Image { name: name.clone(), digest: digest.clone() };
        let is_available = session.is_preview()
            || try_pull(session, old.clone(), all.logins.clone()).await?.is_ok();
        let result = if is_available {
            let moved = all.containers.iter_mut().filter(|it| has_moved(&it.image));
            moved.for_each(|it| it.image = old.clone());
            format!(
                "{service} keeps the image that has written its data; `{program} pull {service}` tries the new one"
            )
        } else {
            format!("The old image is not available, so {service} gets the new one without a trial")
        };
        session.warn(&format!("the tag {name} has moved. {result}"));
    }
    set_containers(spec, &all)?;
    Ok(())
}

/// Whether a file has the name of an archive.
pub(super) fn is_archive(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| ["tar", "gz", "tgz", "zst"].iter().any(|known| end == *known))
}

/// The name of an image without its registry, path and version: `redis` for `ghcr.io/owner/redis:7` and `./redis.tar`.
pub(super) fn short_name(image: &str) -> String {
    let last = image.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let ends: &[char] = if is_path(image) { &['.', ':', '@'] } else { &[':', '@'] };
    last.split(ends).next().unwrap_or_default().to_ascii_lowercase()
}

fn saved_digests(session: &Session) -> BTreeMap<String, String> {
    let text = std::fs::read(session.home.join(DIGESTS)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Records the digest that a registry has given for this name. None: the image is from elsewhere.
pub(super) fn save_digest(session: &Session, name: &str, digest: Option<&str>) {
    let mut digests = saved_digests(session);
    let before = digests.remove(name);
    if before.as_deref() != digest {
        digests.extend(digest.map(|digest| (name.to_owned(), digest.to_owned())));
        // An error is ignored: only a later run needs this file.
        let json = serde_json::json!(digests).to_string();
        let _ = write_durably(&session.home.join(DIGESTS), json.as_bytes());
    }
}

/// Whether the last image of this name came to this board from a registry.
pub(super) fn is_from_registry(session: &Session, name: &str) -> bool {
    saved_digests(session).contains_key(name)
}

/// The digest that the name of an image has in its registry now. If that is another one, this board downloads the image.
///
/// # Errors
/// The registry gives no digest.
pub(super) async fn newest(
    session: &Session,
    history: &History,
    image: &Image,
    logins: &mut Logins,
) -> Result<String> {
    let (digest, needed) = ask_registry(session, history, image, logins).await?;
    save_digest(session, &image.name, Some(&digest));
    if digest != image.digest {
        logins.extend(needed);
        pull(session, Image { digest: digest.clone(), ..image.clone() }, logins.clone()).await?;
    }
    Ok(digest)
}

/// The present digest of an image's tag, and the further logins that its download needs.
pub(super) async fn ask_registry(
    session: &Session,
    history: &History,
    image: &Image,
    logins: &Logins,
) -> Result<(String, Logins)> {
    let (name, known) = (image.name.clone(), logins.clone());
    let settings = registries::read(&session.home).map_err(Error::Image)?;
    // This computer may never have logged in, and the credentials in the order may have expired.
    let resolve = move || match settings.resolve(&name) {
        Ok(digest) => Ok((digest, settings.needed_logins(&name))),
        Err(error) if known.is_empty() => Err(error),
        Err(_) => settings.resolve_with(&name, known).map(|digest| (digest, Logins::new())),
    };
    let found = spawn_blocking(resolve).await.map_err(Error::failed)?;
    let (digest, needed) = found.map_err(Error::Image)?;

    let all_logins = logins.clone().into_iter().chain(needed.clone()).collect();
    let image = Image { name: image.name.clone(), digest };
    Ok((known_digest(session, history, image, all_logins).await?, needed))
}

/// The digest under which a revision has this image already, or else its own. A build for a processor that no board has
/// must neither restart a service, nor bring back an image that was rolled back.
async fn known_digest(
    session: &Session,
    history: &History,
    image: Image,
    logins: Logins,
) -> Result<String> {
    let trusted = history.current().into_iter().chain(history.revisions.iter().rev());
    let mut known = Vec::new();
    for old in trusted.filter(|it| !it.is_revoked).flat_map(Revision::images) {
        if old.name == image.name && !known.contains(&old.digest) {
            known.push(old.digest);
        }
    }
    if known.is_empty() || known.contains(&image.digest) {
        return Ok(image.digest);
    }
    known.truncate(COMPARED_DIGESTS_MAX);

    let mut boards = session.board.extended_nodes().await?;
    boards.retain(|it| !it.witness && it.board_state() != BoardState::Left);
    let processors: BTreeSet<String> = boards.into_iter().map(|it| it.arch).collect();
    if processors.contains("") {
        return Ok(image.digest);
    }

    let settings = registries::read(&session.home).map_err(Error::Image)?;
    let found = spawn_blocking(move || {
        let Image { name, digest } = image;
        settings.find_equivalent(&name, logins, &digest, &known, &processors).unwrap_or(digest)
    });
    found.await.map_err(Error::failed)
}

/// The digest of a name in its registry. This board downloads that image.
async fn look_up(
    session: &Session,
    service: Option<&str>,
    name: &str,
    all_logins: &mut Logins,
    is_pasted: bool,
) -> Result<String> {
    let wanted = name.to_owned();
    let settings = registries::read(&session.home).map_err(Error::Image)?;
    let resolve = move || settings.resolve(&wanted).map(|it| (it, settings.needed_logins(&wanted)));
    let (digest, logins) = match spawn_blocking(resolve).await.map_err(Error::failed)? {
        Ok(found) => found,
        Err(error) => return without_registry(session, name, error, is_pasted).await,
    };
    all_logins.extend(logins.clone());

    let mut image = Image { name: name.to_owned(), digest };
    if let Some(service) = service {
        let history = history::read(session, service, false).await?;
        image.digest = known_digest(session, &history, image.clone(), logins.clone()).await?;
    }

    if !session.is_preview() {
        save_digest(session, name, Some(&image.digest));
        pull(session, image.clone(), logins).await?;
    }
    Ok(image.digest)
}

/// The digest of an image that its registry has not given: that of the last `run`, or the one that docker has.
async fn without_registry(
    session: &Session,
    name: &str,
    error: ImageError,
    is_pasted: bool,
) -> Result<String> {
    let is_down = matches!(
        error,
        ImageError::Unreachable { .. } | ImageError::NoTls { .. } | ImageError::Registry { .. }
    );
    let is_misspelt = matches!(error, ImageError::Name { .. } | ImageError::Digest(_));

    let fallback = match saved_digests(session).remove(name) {
        Some(digest) if is_down => {
            let warning =
                format!("{error}. {name} stays the image of the last `run` on this board.");
            session.warn_of_unsent(warning);
            Some(digest)
        }
        // docker may have a much older image of this name, which must not run on the newer data.
        Some(_) => None,
        None if is_misspelt || is_pasted => None,
        None if session.is_preview() => is_in_engine(name).await.then(|| UNREAD.to_owned()),
        None => from_engine(session, name).await?,
    };
    fallback.ok_or(Error::Image(error))
}

/// This board downloads the image. Another board may have the disk space or the processor that this board lacks, so a
/// failed download is only a warning.
async fn pull(session: &Session, image: Image, logins: Logins) -> Result<()> {
    if let Err(why) = try_pull(session, image, logins).await? {
        session.warn(&format!("{why}. The boards of the service try the download themselves."));
    }
    Ok(())
}

/// The inner error says why the download has failed.
async fn try_pull(session: &Session, image: Image, logins: Logins) -> Result<Result<(), String>> {
    let _step = session.step(Progress::Downloading(&short_name(&image.name)));
    let report = Arc::clone(&session.progress);
    let progress = Box::new(move |bytes, of| report(Progress::Bytes { bytes, of }));
    match session.board.pull_image(image, logins, progress).await {
        Ok(()) => session.report(Progress::Downloaded),
        Err(Error::Download(why)) => return Ok(Err(why)),
        Err(error) => return Err(error),
    }
    Ok(Ok(()))
}

/// Takes the image from docker or podman. None: they do not have it.
async fn from_engine(session: &Session, name: &str) -> Result<Option<String>> {
    for engine in ENGINES {
        if let Some(digest) = saved(session, engine, name).await? {
            session.note(&format!("No registry gives {name}, so {engine} on this board gives it."));
            return Ok(Some(digest));
        }
    }
    Ok(None)
}

/// Takes the image from this one of the [`ENGINES`]. None: it does not have it.
pub(super) async fn saved(session: &Session, engine: &str, name: &str) -> Result<Option<String>> {
    // Beside the images of the board, since there must be disk space for the image anyway.
    let unique = HEXLOWER.encode(&random_seed()[..8]);
    let archive = Archive(session.home.join(format!("{engine}-{unique}.tar")));

    let mut save = command(engine);
    save.args(["save", "--output"]).arg(&archive.0).arg(with_tag(name));
    save.stdout(Stdio::null()).stderr(Stdio::null());
    let is_saved = save.status().await.is_ok_and(|status| status.success());
    if is_saved { import(session, &archive.0).await.map(Some) } else { Ok(None) }
}

pub(super) fn command(engine: &str) -> Command {
    let mut command = Command::new(engine);
    // Only the agent itself may report to systemd.
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// To `docker save`, a name without a tag means all its tags, and not `latest`.
fn with_tag(name: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or_default();
    if last.contains([':', '@']) { name.to_owned() } else { format!("{name}:latest") }
}

async fn is_in_engine(name: &str) -> bool {
    for engine in ENGINES {
        let mut inspect = Command::new(engine);
        inspect.args(["image", "inspect", name]).kill_on_drop(true).env_remove("NOTIFY_SOCKET");
        if inspect.output().await.is_ok_and(|output| output.status.success()) {
            return true;
        }
    }
    false
}

/// A file that is removed at the end.
struct Archive(PathBuf);

impl Drop for Archive {
    fn drop(&mut self) {
        // The file is missing if docker or podman does not have the image.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// The board imports the image in an archive or folder.
async fn import(session: &Session, path: &Path) -> Result<String> {
    if session.is_preview() {
        return absolute_path(path).map(|_| UNREAD.to_owned());
    }
    let _step = session.step(Progress::Began(&format!("reading {}", path.display())));
    session.board.import_image(absolute_path(path)?).await
}

/// The absolute path of a file or folder that the board shall read.
///
/// # Errors
/// It does not exist.
pub(super) fn absolute_path(path: &Path) -> Result<PathBuf> {
    let resolved = std::fs::metadata(path).and_then(|_| absolute(path));
    resolved.map_err(|error| Error::file("read", path, error))
}

/// Keeps the present image of each name whose newest image has failed its trial, or was rolled back. Another trial
/// would stop the service for nothing, or would let a bad image pass again.
///
/// Returns the tags of registries whose newest image has failed the trial of a `run`.
pub(super) fn keep_rollback(
    session: &Session,
    run: &Run,
    spec: &mut ServiceSpec,
    history: &History,
) -> Result<BTreeSet<String>> {
    let mut failed = BTreeSet::new();
    let is_exact = run.is_release || matches!(run.source, Source::Revision(_));
    let current = history.current().filter(|it| !is_exact && !it.is_revoked);
    let Some((current, mut all)) = current.zip(spec.containers()) else { return Ok(failed) };

    let (present, mut kept) = (current.images(), BTreeSet::new());
    let is_local = |name: &String| current.written.local_images.contains(name);
    for image in all.containers.iter_mut().map(|it| &mut it.image) {
        // The user has just built or pulled these.
        let is_chosen =
            if is_local(&image.name) { run.build } else { run.kept_images.contains(&image.name) };
        if let Some(old) = present.iter().find(|it| it.name == image.name)
            && *old != *image
            && !is_chosen
            && !is_path(&image.name)
            && history.has_rolled_back(image, run.choices.update != Some(UpdateBy::Restart))
        {
            if !is_local(&image.name) && history.has_failed_a_run(image) {
                failed.insert(image.name.clone());
            }
            image.clone_from(old);
            kept.insert(&old.name);
        }
    }

    if !kept.is_empty() {
        set_containers(spec, &all)?;
    }

    let (name, program) = (&spec.name, &session.program);
    for tag in kept {
        let command =
            if is_local(tag) { "--build".to_owned() } else { format!("{program} pull {name}") };
        session.warn_of_unsent(format!(
            "{name} keeps its image, because the newest {tag} was rolled back. `{command}` tries that one again"
        ));
    }
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::short_name;

    #[test]
    fn a_service_is_called_like_its_image() {
        for image in ["redis", "ghcr.io/owner/Redis:7.2", "./redis.tar.gz", "/srv/images/redis/"] {
            assert_eq!(short_name(image), "redis", "{image}");
        }
        assert_eq!(short_name("owner/my.app:1"), "my.app");
    }
}
