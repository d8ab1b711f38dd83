//! Talks to the registry that the name of an image means.

mod http;
mod settings;
mod sources;
mod tls;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use docker_credential::DockerCredential;
use oci_spec::distribution::{ParseError, Reference};
use reqwest::{Client, StatusCode};
use tokio::runtime::Runtime;

use self::http::{Credentials, HttpError, Repository};
use self::settings::Mirror;
pub use self::settings::Registries;
pub(crate) use self::sources::Sources;
use crate::ImageError;
use crate::digest::{self, Digest};
use crate::recipe::Blob;

/// The read timeout for a registry.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest time for a manifest.
pub const MANIFEST_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum number of consecutive attempts of a download that make no progress.
pub const ATTEMPTS_MAX: u32 = 5;

/// [`Registries::resolve`] with the default settings.
///
/// # Errors
/// The registry has no such image, does not answer, or wants credentials.
pub fn resolve(name: &str) -> Result<String, ImageError> {
    Registries::default().resolve(name)
}

/// A user and a password for each registry.
pub type Logins = BTreeMap<String, (String, String)>;

/// [`Registries::needed_logins`] with the default settings.
#[must_use]
pub fn needed_logins(name: &str) -> Logins {
    Registries::default().needed_logins(name)
}

impl Registries {
    /// The digest that a name such as `redis:7` has in its registry now. A name that has a digest keeps it.
    ///
    /// # Errors
    /// The registry has no such image, does not answer, or wants credentials.
    pub fn resolve(&self, name: &str) -> Result<String, ImageError> {
        self.resolve_with(name, Logins::new())
    }

    /// As [`Registries::resolve`], with the credentials of an order.
    ///
    /// # Errors
    /// As for [`Registries::resolve`].
    pub fn resolve_with(&self, name: &str, logins: Logins) -> Result<String, ImageError> {
        if let Some(digest) = parse(name)?.digest() {
            return Ok(Digest::parse(digest)?.to_string());
        }
        let sources = Sources::of(name, self.clone(), logins)?;
        sources.ask(|registry| Ok(Digest::parse(&registry.digest()?)?.to_string()))
    }

    /// The credentials of this user that other boards need for an image. A public image needs none.
    #[must_use]
    pub fn needed_logins(&self, name: &str) -> Logins {
        let Ok(image) = parse(name) else { return Logins::new() };
        let host = image.resolve_registry();
        let Some((user, password)) = credentials(host) else { return Logins::new() };
        match Registry::reach(&image, &None, self).and_then(|registry| registry.digest()) {
            Ok(_) => Logins::new(),
            Err(_) => Logins::from([(host.to_owned(), (user, password))]),
        }
    }
}

/// Whether this is the path of an archive or folder with an image, and not a name in a registry.
#[must_use]
pub fn is_path(name: &str) -> bool {
    name.starts_with(['.', '/'])
}

/// A connection for one image.
pub(crate) struct Registry {
    asked: Asked,
    repository: Repository,
    runtime: Runtime,
}

/// What errors say about a connection.
struct Asked {
    image: Reference,
    /// The registry or its mirror, with the port.
    host: String,
    is_anonymous: bool,
}

/// The result of a download.
enum Pause {
    /// The download was interrupted, and can be resumed.
    Broken(String),
    Failed(ImageError),
}

impl Registry {
    fn connect(
        image: &Reference,
        logins: &Logins,
        settings: &Registries,
    ) -> Result<Registry, ImageError> {
        let host = image.resolve_registry();
        let own = credentials(host);
        if let Some((user, password)) = logins.get(host).cloned() {
            let given = Registry::reach(image, &Some((user, password)), settings);
            // The password in an old order may have expired.
            if own.is_none() || given.as_ref().is_ok_and(|it| it.digest().is_ok()) {
                return given;
            }
        }
        Registry::reach(image, &own, settings)
    }

    /// A mirror gets only the credentials for itself, never those for Docker Hub.
    fn connect_mirror(
        image: &Reference,
        mirror: &Mirror,
        settings: &Registries,
    ) -> Result<Registry, ImageError> {
        let host = mirror.host();
        let client = client(host, settings.is_insecure(host), settings)?;
        Registry::log_in(image, (host, mirror.url()), credentials(host), client)
    }

    fn reach(
        image: &Reference,
        credentials: &Credentials,
        settings: &Registries,
    ) -> Result<Registry, ImageError> {
        let host = image.registry();
        let is_insecure = settings.is_insecure(host);
        let log_in = |scheme| {
            let url = format!("{scheme}://{}", image.resolve_registry());
            let client = client(host, is_insecure, settings)?;
            Registry::log_in(image, (host, &url), credentials.clone(), client)
        };
        // As docker does: what stays on this board needs no encryption.
        let may_be_plain = is_insecure || is_loopback_host(without_port(host));
        match log_in("https") {
            Err(ImageError::Unreachable { .. } | ImageError::NoTls { .. }) if may_be_plain => {
                log_in("http")
            }
            connected => connected,
        }
    }

    fn log_in(
        image: &Reference,
        (host, url): (&str, &str),
        credentials: Credentials,
        client: Client,
    ) -> Result<Registry, ImageError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| unreachable(host, error.to_string()))?;
        let is_anonymous = credentials.is_none();
        let asked = Asked { image: image.clone(), host: host.to_owned(), is_anonymous };
        let login = Repository::log_in(client, url, image.repository(), credentials);
        let repository = runtime.block_on(asked.in_time(login))?;
        Ok(Registry { asked, repository, runtime })
    }

    fn digest(&self) -> Result<String, ImageError> {
        let reference = self.asked.image.digest().or(self.asked.image.tag()).unwrap_or("latest");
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

    /// Writes the rest of the blob to `to`, the file `path`, which has its beginning. `progress` gets the bytes that are there.
    pub(crate) fn download(
        &self,
        blob: &Blob,
        path: &Path,
        to: &mut File,
        progress: &dyn Fn(u64),
    ) -> Result<(), ImageError> {
        let mut attempts = 0;
        let mut best = 0;
        loop {
            let pause = match self.runtime.block_on(self.attempt(blob, path, to, progress)) {
                Ok(()) => return Ok(()),
                Err(Pause::Failed(error)) => return Err(error),
                Err(Pause::Broken(cause)) => cause,
            };
            let have = to.stream_position().unwrap_or(0);
            attempts = if have > best { 1 } else { attempts + 1 };
            best = best.max(have);
            if attempts == ATTEMPTS_MAX {
                return Err(unreachable(&self.asked.host, pause));
            }
            tracing::debug!(digest = %blob.digest, have, cause = pause, "the download was interrupted, and continues");
            std::thread::sleep(Duration::from_millis(200) * attempts * attempts);
        }
    }

    async fn attempt(
        &self,
        blob: &Blob,
        path: &Path,
        to: &mut File,
        progress: &dyn Fn(u64),
    ) -> Result<(), Pause> {
        let disk = |error| Pause::Failed(ImageError::disk("write", path)(error));
        let mut have = to.seek(SeekFrom::End(0)).map_err(disk)?;
        if have >= blob.size {
            return Ok(());
        }
        let digest = blob.digest.to_string();
        let answer = self.repository.blob(&digest, have).await;
        let mut content = answer.map_err(|error| self.pause(error))?;
        if content.status() != StatusCode::PARTIAL_CONTENT {
            // The registry cannot continue in the middle.
            to.set_len(0).and_then(|()| to.rewind()).map_err(disk)?;
            have = 0;
        }
        while let Some(bytes) =
            content.chunk().await.map_err(|error| Pause::Broken(innermost(&error)))?
        {
            have += bytes.len() as u64;
            if have > blob.size {
                let cause = "the registry sends more bytes than the manifest declares".into();
                return Err(Pause::Failed(ImageError::Damaged { what: digest, cause }));
            }
            to.write_all(&bytes).map_err(disk)?;
            progress(have);
        }
        if have < blob.size {
            Err(Pause::Broken("the connection ended too early".into()))
        } else {
            Ok(())
        }
    }

    fn pause(&self, error: HttpError) -> Pause {
        match error {
            HttpError::Request(error) => Pause::Broken(innermost(&error)),
            HttpError::Status(status, words) if status.is_server_error() => {
                Pause::Broken(message(status, &words))
            }
            error => Pause::Failed(self.asked.explain(error)),
        }
    }

    fn wait_for<T>(
        &self,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, ImageError> {
        self.runtime.block_on(self.asked.in_time(request))
    }
}

impl Asked {
    async fn in_time<T>(
        &self,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, ImageError> {
        match tokio::time::timeout(MANIFEST_TIME_MAX, request).await {
            Ok(answer) => answer.map_err(|error| self.explain(error)),
            Err(_) => {
                let cause = format!("no complete answer in {} s", MANIFEST_TIME_MAX.as_secs());
                Err(unreachable(&self.host, cause))
            }
        }
    }

    fn explain(&self, error: HttpError) -> ImageError {
        let (registry, name) = (self.host.clone(), self.image.whole());
        match error {
            // The errors of rustls and of a proxy are hidden in several errors of other types.
            HttpError::Request(error) => match innermost(&error) {
                cause if cause.contains("peer certificate") => {
                    let cause = cause.trim_start_matches("unexpected error: ").to_owned();
                    ImageError::Untrusted { registry, cause }
                }
                cause if causes(&error).any(|it| it.to_string().starts_with("tunnel error")) => {
                    unreachable(&registry, format!("the proxy does not connect to it: {cause}"))
                }
                cause if cause.contains("InvalidContentType") => ImageError::NoTls { registry },
                cause
                    if cause.contains("received fatal alert") && cause.contains("Certificate") =>
                {
                    let advice = "It wants a client certificate, as `client.cert` and `client.key` \
                                  in its folder in /etc/docker/certs.d (`certs_dir`)";
                    unreachable(&registry, format!("{cause}. {advice}"))
                }
                cause => ImageError::Unreachable { registry, cause },
            },
            HttpError::Refused if self.is_anonymous => {
                ImageError::CredentialsNeeded { registry, name }
            }
            HttpError::Refused => ImageError::CredentialsRefused { registry, name },
            HttpError::NotFound => ImageError::NoSuchImage { registry, name },
            HttpError::Status(status, words) => {
                ImageError::Registry { registry, name, cause: message(status, &words) }
            }
            HttpError::TooLarge(bytes) => ImageError::TooLarge {
                what: format!("an answer of the registry {registry} about {name}"),
                limit: format!("{bytes} bytes"),
            },
        }
    }
}

/// A client with the certificates and the proxies for this host.
fn client(host: &str, is_insecure: bool, settings: &Registries) -> Result<Client, ImageError> {
    let tls = tls::config(&settings.certs_of(host), is_insecure)?;
    http::client(tls, settings.proxies()).map_err(|error| unreachable(host, innermost(&error)))
}

fn unreachable(host: &str, cause: String) -> ImageError {
    ImageError::Unreachable { registry: host.to_owned(), cause }
}

/// Whether this host, without a port, is the board itself.
fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').map_or(host, |(name, _)| name)
}

fn message(status: StatusCode, words: &str) -> String {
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
fn innermost(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(error.source(), |&error| error.source())
}
