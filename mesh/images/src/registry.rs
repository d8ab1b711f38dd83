//! Talks to the registry that the name of an image means.

mod http;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use docker_credential::DockerCredential;
use oci_spec::distribution::{ParseError, Reference};
use reqwest::StatusCode;
use tokio::runtime::Runtime;

use self::http::{Credentials, HttpError, Repository};
use crate::ImageError;
use crate::digest::{self, Digest};
use crate::recipe::Part;

/// A registry that sends nothing for so long counts as silent.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest time for a manifest.
pub const MANIFEST_TIME_MAX: Duration = Duration::from_secs(60);
/// So often a download may break in a row without one byte more.
pub const ATTEMPTS_MAX: u32 = 5;

/// The digest that a name such as `redis:7` has in its registry now. A name that has a digest keeps it.
///
/// # Errors
/// The registry has no such image, does not answer, or wants credentials.
pub fn resolve(name: &str) -> Result<String, ImageError> {
    if let Some(digest) = parse(name)?.digest() {
        return Ok(Digest::parse(digest)?.to_string());
    }
    let digest = Registry::connect(name, &Logins::new())?.digest()?;
    Ok(Digest::parse(&digest)?.to_string())
}

/// A user and a password for each registry.
pub type Logins = BTreeMap<String, (String, String)>;

/// The credentials of this user that other boards need for an image. A public image needs none.
#[must_use]
pub fn needed_logins(name: &str) -> Logins {
    let Ok(image) = parse(name) else { return Logins::new() };
    let host = image.resolve_registry();
    let Some((user, password)) = credentials(host) else { return Logins::new() };
    match Registry::reach(&image, &None).and_then(|registry| registry.digest()) {
        Ok(_) => Logins::new(),
        Err(_) => Logins::from([(host.to_owned(), (user, password))]),
    }
}

/// Whether this is the path of an archive or folder with an image, and not a name in a registry.
#[must_use]
pub fn is_path(name: &str) -> bool {
    name.starts_with(['.', '/'])
}

/// A connection for one image.
pub(crate) struct Registry {
    image: Reference,
    repository: Repository,
    is_anonymous: bool,
    runtime: Runtime,
}

/// How a download went.
enum Pause {
    /// It broke, but it can go on.
    Broken(String),
    Failed(ImageError),
}

impl Registry {
    pub(crate) fn connect(name: &str, logins: &Logins) -> Result<Registry, ImageError> {
        let image = parse(name)?;
        let host = image.resolve_registry();
        let own = credentials(host);
        if let Some((user, password)) = logins.get(host).cloned() {
            let given = Registry::reach(&image, &Some((user, password)));
            // The password in an old order may have expired.
            if own.is_none() || given.as_ref().is_ok_and(|it| it.digest().is_ok()) {
                return given;
            }
        }
        Registry::reach(&image, &own)
    }

    fn reach(image: &Reference, credentials: &Credentials) -> Result<Registry, ImageError> {
        let log_in = |scheme| Registry::log_in(image.clone(), credentials.clone(), scheme);
        let host = image.resolve_registry();
        let host = host.rsplit_once(':').map_or(host, |(name, _)| name);
        match log_in("https") {
            // As docker does: what stays on this board needs no encryption.
            Err(ImageError::Unreachable { .. }) if is_here(host) => log_in("http"),
            connected => connected,
        }
    }

    fn log_in(
        image: Reference,
        credentials: Credentials,
        scheme: &str,
    ) -> Result<Registry, ImageError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| ImageError::Unreachable {
            registry: image.registry().to_owned(),
            cause: error.to_string(),
        })?;
        let is_anonymous = credentials.is_none();
        let login = Repository::log_in(scheme, &image, credentials);
        let repository = runtime.block_on(in_time(&image, is_anonymous, login))?;
        Ok(Registry { image, repository, is_anonymous, runtime })
    }

    fn digest(&self) -> Result<String, ImageError> {
        let reference = self.image.digest().or(self.image.tag()).unwrap_or("latest");
        if let Some(digest) = self.wait_for(self.repository.digest(reference))? {
            return Ok(digest);
        }
        // Only this answer has a body that explains an error.
        let manifest = self.wait_for(self.repository.manifest(reference))?;
        Ok(digest::of(&manifest[..]).map_err(ImageError::damaged("the manifest"))?.to_string())
    }

    pub(crate) fn manifest(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        self.wait_for(self.repository.manifest(&digest.to_string()))
    }

    /// Writes the rest of the part to `to`, the file `path`, which has its beginning. `progress` gets the bytes that are there.
    pub(crate) fn download(
        &self,
        part: &Part,
        path: &Path,
        to: &mut File,
        progress: &dyn Fn(u64),
    ) -> Result<(), ImageError> {
        let mut attempts = 0;
        let mut best = 0;
        loop {
            let pause = match self.runtime.block_on(self.attempt(part, path, to, progress)) {
                Ok(()) => return Ok(()),
                Err(Pause::Failed(error)) => return Err(error),
                Err(Pause::Broken(cause)) => cause,
            };
            let have = to.stream_position().unwrap_or(0);
            attempts = if have > best { 1 } else { attempts + 1 };
            best = best.max(have);
            if attempts == ATTEMPTS_MAX {
                return Err(ImageError::Unreachable {
                    registry: self.host().to_owned(),
                    cause: pause,
                });
            }
            tracing::debug!(digest = %part.digest, have, cause = pause, "the download broke, and goes on");
            std::thread::sleep(Duration::from_millis(200) * attempts * attempts);
        }
    }

    async fn attempt(
        &self,
        part: &Part,
        path: &Path,
        to: &mut File,
        progress: &dyn Fn(u64),
    ) -> Result<(), Pause> {
        let disk = |error| Pause::Failed(ImageError::disk("write", path)(error));
        let mut have = to.seek(SeekFrom::End(0)).map_err(disk)?;
        if have >= part.size {
            return Ok(());
        }
        let digest = part.digest.to_string();
        let answer = self.repository.blob(&digest, have).await;
        let mut content = answer.map_err(|error| self.pause(error))?;
        if content.status() != StatusCode::PARTIAL_CONTENT {
            // The registry cannot go on in the middle.
            to.set_len(0).and_then(|()| to.rewind()).map_err(disk)?;
            have = 0;
        }
        while let Some(bytes) =
            content.chunk().await.map_err(|error| Pause::Broken(innermost(&error)))?
        {
            have += bytes.len() as u64;
            if have > part.size {
                let cause = "the registry sends more bytes than the manifest tells".into();
                return Err(Pause::Failed(ImageError::Damaged { what: digest, cause }));
            }
            to.write_all(&bytes).map_err(disk)?;
            progress(have);
        }
        if have < part.size {
            Err(Pause::Broken("the connection ended too early".into()))
        } else {
            Ok(())
        }
    }

    fn pause(&self, error: HttpError) -> Pause {
        match error {
            HttpError::Request(error) => Pause::Broken(innermost(&error)),
            HttpError::Status(status, words) if status.is_server_error() => {
                Pause::Broken(said(status, &words))
            }
            error => Pause::Failed(explain(&self.image, self.is_anonymous, error)),
        }
    }

    fn host(&self) -> &str {
        self.image.registry()
    }

    fn wait_for<T>(
        &self,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, ImageError> {
        self.runtime.block_on(in_time(&self.image, self.is_anonymous, request))
    }
}

async fn in_time<T>(
    image: &Reference,
    is_anonymous: bool,
    request: impl Future<Output = Result<T, HttpError>>,
) -> Result<T, ImageError> {
    match tokio::time::timeout(MANIFEST_TIME_MAX, request).await {
        Ok(answer) => answer.map_err(|error| explain(image, is_anonymous, error)),
        Err(_) => {
            let cause = format!("no complete answer in {} s", MANIFEST_TIME_MAX.as_secs());
            Err(ImageError::Unreachable { registry: image.registry().to_owned(), cause })
        }
    }
}

fn explain(image: &Reference, is_anonymous: bool, error: HttpError) -> ImageError {
    let (registry, name) = (image.registry().to_owned(), image.whole());
    match error {
        HttpError::Request(error) => match innermost(&error) {
            // The error of rustls is hidden in several errors of other types.
            cause if cause.contains("peer certificate") => {
                ImageError::Untrusted { registry, cause }
            }
            cause => ImageError::Unreachable { registry, cause },
        },
        HttpError::Refused if is_anonymous => ImageError::CredentialsNeeded { registry, name },
        HttpError::Refused => ImageError::CredentialsRefused { registry, name },
        HttpError::NotFound => ImageError::NoSuchImage { registry, name },
        HttpError::Status(status, words) => {
            ImageError::Registry { registry, name, cause: said(status, &words) }
        }
        HttpError::TooLarge(bytes) => ImageError::TooLarge {
            what: format!("an answer of the registry {registry} about {name}"),
            limit: format!("{bytes} bytes"),
        },
    }
}

/// Whether this host, without a port, is the board itself.
fn is_here(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback())
}

fn said(status: StatusCode, words: &str) -> String {
    if words.is_empty() { status.to_string() } else { format!("{words} ({status})") }
}

fn parse(name: &str) -> Result<Reference, ImageError> {
    if is_path(name) {
        return Err(ImageError::OnlyOnBoards(name.to_owned()));
    }
    name.parse().map_err(|error: ParseError| ImageError::Name {
        name: name.to_owned(),
        cause: error.to_string(),
    })
}

/// What `docker login` left on this board for the registry.
fn credentials(host: &str) -> Credentials {
    // Docker keeps the credentials of its own registry under this name.
    let key = if host == "index.docker.io" { "https://index.docker.io/v1/" } else { host };
    match docker_credential::get_credential(key) {
        Ok(DockerCredential::UsernamePassword(user, password)) => Some((user, password)),
        Ok(DockerCredential::IdentityToken(_)) => {
            tracing::warn!(
                host,
                "cannot use an identity token. Run `docker login` with an access token as the password"
            );
            None
        }
        // Most boards have none. A registry that wants some says so.
        Err(_) => None,
    }
}

/// The first cause. The outer errors repeat the address only.
fn innermost(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
