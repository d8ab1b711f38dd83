//! Finds the images of containers, and gives each its digest, so that all boards run the same.
//!
//! An image is in a registry, in a file, or in docker or podman on this board. This board takes it in before the order is
//! given, and the other boards get it from here. So a running service goes on during the download of its next image.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::process::Stdio;
use std::time::Duration;

use hedgerow::control::schema::{Pull, Pulled};
use hedgerow_core::service::containers::{Containers, Image, Logins};
use hedgerow_images::{ImageError, is_path, needed_logins, resolve};
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::task::spawn_blocking;

use super::progress;
use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::folder;
use crate::schema::Imported;

/// The longest time in which the board takes in an image or files.
const IMPORT_WAIT: Duration = Duration::from_secs(3600);
/// The programs that may have images on this board. Both understand `save`.
const ENGINES: [&str; 2] = ["docker", "podman"];
/// The file in the data folder with the digest that each name had when its registry answered last.
const DIGESTS: &str = "image-digests.json";

/// Finds all images. Paths of files begin in `folder`.
///
/// # Errors
/// An image is nowhere.
pub(super) async fn find(context: &Context, containers: &mut Containers, folder: &Path) -> Outcome {
    let mut known: BTreeMap<String, String> = BTreeMap::new();
    for container in &mut containers.containers {
        let image = &mut container.image;
        let digest = match known.get(&image.name) {
            Some(digest) => digest.clone(),
            None if is_path(&image.name) => import(context, &folder.join(&image.name)).await?,
            None => look_up(context, &image.name, &mut containers.logins).await?,
        };
        known.insert(image.name.clone(), digest.clone());
        image.digest = digest;
    }
    Ok(())
}

/// Whether a file has the name of an archive.
pub(super) fn is_archive(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| ["tar", "gz", "tgz", "zst"].iter().any(|known| end == *known))
}

/// The name of an image without its place and version: `redis` for `ghcr.io/owner/redis:7` and `./redis.tar`.
pub(super) fn short_name(image: &str) -> String {
    let last = image.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let ends: &[char] = if is_path(image) { &['.', ':', '@'] } else { &[':', '@'] };
    last.split(ends).next().unwrap_or_default().to_ascii_lowercase()
}

async fn look_up(context: &Context, name: &str, all_logins: &mut Logins) -> Outcome<String> {
    let wanted = name.to_owned();
    let found =
        spawn_blocking(move || resolve(&wanted).map(|digest| (digest, needed_logins(&wanted))))
            .await;
    let notes = context.home.join(DIGESTS);
    let noted = std::fs::read(&notes).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let mut digests: BTreeMap<String, String> = noted.unwrap_or_default();
    let error = match found.map_err(|error| Failure::failed(error.to_string()))? {
        Ok((digest, logins)) => {
            all_logins.extend(logins.clone());
            digests.insert(name.to_owned(), digest.clone());
            // Only a later run without the registry needs the note.
            let _ = std::fs::write(notes, serde_json::json!(digests).to_string());
            let image = Image { name: name.to_owned(), digest: digest.clone() };
            return pull(context, &Pull { image, logins }).await.map(|()| digest);
        }
        Err(error) => error,
    };
    let instead = match (&error, digests.remove(name)) {
        (ImageError::Unreachable { .. } | ImageError::Registry { .. }, Some(digest)) => {
            eprintln!("warning: {error}. {name} stays the image of the last `run` on this board.");
            Some(digest)
        }
        // docker may have a much older image of this name, which must not meet the newer data.
        (ImageError::Name { .. } | ImageError::Digest(_), _) | (_, Some(_)) => None,
        (_, None) => from_engine(context, name).await?,
    };
    instead.ok_or_else(|| Failure::new(Exit::Failed, "image", error.to_string()))
}

/// This board downloads the image. Another board may have the room or the processor that this board lacks, so a failed download
/// is only a warning.
async fn pull(context: &Context, wanted: &Pull) -> Outcome {
    let garbled = |error: serde_json::Error| Failure::failed(error.to_string());
    let body = serde_json::to_vec(wanted).map_err(garbled)?;
    let mut lines =
        context.client().post_for_stream("/v1/pull", body).await.map_err(update_first)?;
    let bar = progress::bytes(context, &short_name(&wanted.image.name));
    let mut last = Pulled::default();
    while let Some(line) = lines.next().await? {
        last = serde_json::from_str(&line).map_err(garbled)?;
        bar.set_length(last.of);
        bar.set_position(last.bytes);
    }
    if let Some(error) = last.error {
        drop(bar);
        eprintln!("warning: {error}. The boards of the service try the download themselves.");
    } else if last.of > 0 {
        bar.finish();
    }
    Ok(())
}

/// Takes the image from docker or podman. None: they do not have it.
async fn from_engine(context: &Context, name: &str) -> Outcome<Option<String>> {
    for engine in ENGINES {
        // Beside the images of the board, since there must be room for the image anyway.
        let archive = Archive(context.home.join(format!("{engine}-{}.tar", std::process::id())));
        let mut save = Command::new(engine);
        save.args(["save", "--output"]).arg(&archive.0).arg(name).kill_on_drop(true);
        save.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        if save.status().await.is_ok_and(|status| status.success()) {
            context.note(&format!("No registry gives {name}, so {engine} on this board gives it."));
            return import(context, &archive.0).await.map(Some);
        }
    }
    Ok(None)
}

/// A file that is removed at the end.
struct Archive(PathBuf);

impl Drop for Archive {
    fn drop(&mut self) {
        // It is not there if the program has none.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// The board takes in the image in an archive or folder.
async fn import(context: &Context, path: &Path) -> Outcome<String> {
    let _spinner = progress::spinner(context, &format!("reading {}", path.display()));
    hand_in(context, "/v1/image", path).await.map(|image: Imported| image.digest)
}

/// Lets the board read a file or folder.
///
/// # Errors
/// The board cannot use it.
pub(super) async fn hand_in<T: DeserializeOwned>(
    context: &Context,
    route: &str,
    path: &Path,
) -> Outcome<T> {
    let fault = |error: io::Error| folder::fault("read", path, &error);
    std::fs::metadata(path).map_err(fault)?;
    let whole = absolute(path).map_err(fault)?.into_os_string().into_encoded_bytes();
    context.client().ask_long(route, whole, IMPORT_WAIT).await.map_err(update_first)
}

fn update_first(failure: Failure) -> Failure {
    match &*failure.code {
        "no-such-path" => {
            let message = "the board that runs here is still the older program, which cannot take in images: restart \
                           `hedgerow up`";
            Failure::new(Exit::Failed, "update-first", message)
        }
        _ => failure,
    }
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
