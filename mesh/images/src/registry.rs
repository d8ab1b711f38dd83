//! A client for the registry in an image's name.

mod http;
mod settings;
mod sources;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use docker_credential::DockerCredential;
use hedgerow_sys::write_behind::WriteBehind;
use oci_spec::distribution::{ParseError, Reference};
use reqwest::{Client, StatusCode};
use tokio::runtime::Runtime;

use self::http::{Credentials, HttpError, Repository};
use self::settings::Mirror;
pub use self::settings::Registries;
pub(crate) use self::sources::Sources;
use crate::digest::{self, Digest};
use crate::recipe::{Blob, Manifest};
use crate::{ImageError, variant};

/// The read timeout for a registry.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The timeout for fetching a manifest.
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
    /// The current digest of a name such as `redis:7` in its registry. If the name contains a digest, that digest is
    /// returned.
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

    /// The first of the `known` digests of an image that gives each of these processors the same variant as `digest`.
    ///
    /// The digest of a tag changes with the build for any processor. A digest that the registry cannot give counts as
    /// different.
    #[doc(hidden)]
    #[must_use]
    pub fn find_equivalent(
        &self,
        name: &str,
        logins: Logins,
        digest: &str,
        known: &[String],
        processors: &BTreeSet<String>,
    ) -> Option<String> {
        let sources = Sources::of(name, self.clone(), logins).ok()?;
        let variants = |digest: &str| {
            let digest = Digest::parse(digest).ok()?;
            let json = sources.ask(|registry| registry.manifest(&digest)).ok()?;
            let Manifest::Index(index) = Manifest::parse(name, &json).ok()? else { return None };
            let chosen =
                processors.iter().map(|it| variant::choose_for(it, index.manifests()).ok());
            Some(Vec::from_iter(chosen.map(|it| it.map(|variant| variant.digest().to_string()))))
        };

        let new = variants(digest).filter(|all| all.iter().any(Option::is_some))?;
        known.iter().find(|old| variants(old).as_ref() == Some(&new)).cloned()
    }

    /// The credentials of this user that other boards need for an image. A public image needs none.
    #[must_use]
    pub fn needed_logins(&self, name: &str) -> Logins {
        let Ok(image) = parse(name) else { return Logins::new() };
        let host = image.resolve_registry();
        let Some((user, password)) = credentials(host) else { return Logins::new() };
        match Registry::connect_as(&image, &None, self).and_then(|registry| registry.digest()) {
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
    context: Context,
    repository: Repository,
    runtime: Runtime,
}

/// The details of a connection, for error messages.
struct Context {
    image: Reference,
    /// The registry or its mirror, with the port.
    host: String,
    is_anonymous: bool,
}

/// Why a download attempt has failed.
enum Failure {
    /// The download was interrupted, and can be resumed.
    Retry(String),
    Fatal(ImageError),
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
            let from_order = Registry::connect_as(image, &Some((user, password)), settings);
            // The password in an old order may have expired.
            if own.is_none() || from_order.as_ref().is_ok_and(|it| it.digest().is_ok()) {
                return from_order;
            }
        }
        Registry::connect_as(image, &own, settings)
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

    fn connect_as(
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
        // As with docker, a registry on loopback needs no encryption.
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
        let context = Context { image: image.clone(), host: host.to_owned(), is_anonymous };
        let login = Repository::log_in(client, url, image.repository(), credentials);
        let repository = runtime.block_on(context.with_timeout(login))?;
        Ok(Registry { context, repository, runtime })
    }

    fn digest(&self) -> Result<String, ImageError> {
        let reference =
            self.context.image.digest().or(self.context.image.tag()).unwrap_or("latest");
        if let Some(digest) = self.wait_for(self.repository.digest(reference))? {
            return Ok(digest);
        }
        // Falls back to GET, because only that response has a body that explains an error.
        let manifest = self.wait_for(self.repository.manifest(reference))?;
        Ok(digest::of(&manifest[..]).map_err(ImageError::damaged("the manifest"))?.to_string())
    }

    pub(crate) fn manifest(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        self.wait_for(self.repository.manifest(&digest.to_string()))
    }

    /// Appends the missing part of the blob to `to`, which is the file at `path`. `progress` gets the number of bytes
    /// in the file.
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
            let reason = match self.runtime.block_on(self.attempt(blob, path, to, progress)) {
                Ok(()) => return Ok(()),
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Retry(cause)) => cause,
            };
            let have = to.stream_position().unwrap_or(0);
            attempts = if have > best { 1 } else { attempts + 1 };
            best = best.max(have);
            if attempts == ATTEMPTS_MAX {
                return Err(unreachable(&self.context.host, reason));
            }
            tracing::debug!(digest = %blob.digest, have, cause = reason, "the download was interrupted, and continues");
            std::thread::sleep(Duration::from_millis(200) * attempts * attempts);
        }
    }

    async fn attempt(
        &self,
        blob: &Blob,
        path: &Path,
        to: &mut File,
        progress: &dyn Fn(u64),
    ) -> Result<(), Failure> {
        let disk = |error| Failure::Fatal(ImageError::disk("write", path)(error));
        let mut offset = to.seek(SeekFrom::End(0)).map_err(disk)?;
        if offset >= blob.size {
            return Ok(());
        }
        let digest = blob.digest.to_string();
        let answer = self.repository.blob(&digest, offset).await;
        let mut content = answer.map_err(|error| self.classify(error))?;
        if content.status() != StatusCode::PARTIAL_CONTENT {
            // The registry does not support range requests.
            to.set_len(0).and_then(|()| to.rewind()).map_err(disk)?;
            offset = 0;
        }
        let write_behind = WriteBehind::default();
        while let Some(bytes) =
            content.chunk().await.map_err(|error| Failure::Retry(innermost(&error)))?
        {
            offset += bytes.len() as u64;
            if offset > blob.size {
                let cause = "the registry sends more bytes than the manifest declares".into();
                return Err(Failure::Fatal(ImageError::Damaged { what: digest, cause }));
            }
            to.write_all(&bytes).map_err(disk)?;
            write_behind.after_append(&*to, offset - bytes.len() as u64..offset).map_err(
                |error| {
                    // The cache may keep bytes that the disk lacks, so no later attempt may continue with them.
                    let _ = to.set_len(0);
                    disk(error)
                },
            )?;
            progress(offset);
        }
        if offset < blob.size {
            Err(Failure::Retry("the connection ended too early".into()))
        } else {
            Ok(())
        }
    }

    fn classify(&self, error: HttpError) -> Failure {
        match error {
            HttpError::Request(error) => Failure::Retry(innermost(&error)),
            HttpError::Status(status, text) if status.is_server_error() => {
                Failure::Retry(message(status, &text))
            }
            error => Failure::Fatal(self.context.explain(error)),
        }
    }

    fn wait_for<T>(
        &self,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, ImageError> {
        self.runtime.block_on(self.context.with_timeout(request))
    }
}

impl Context {
    async fn with_timeout<T>(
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
            HttpError::Status(status, text) => {
                ImageError::Registry { registry, name, cause: message(status, &text) }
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

fn message(status: StatusCode, text: &str) -> String {
    if text.is_empty() { status.to_string() } else { format!("{text} ({status})") }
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

/// The credentials that `docker login` has stored on this board for the registry.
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
        // Most boards have no credentials. A registry that needs them returns its own error.
        Err(_) => None,
    }
}

/// The root cause. The outer errors only repeat the URL.
fn innermost(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(error.source(), |&error| error.source())
}
