//! Talks to the registry that the name of an image means.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use docker_credential::DockerCredential;
use futures::TryStreamExt;
use oci_client::client::{BlobResponse, ClientConfig, ClientProtocol};
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};
use tokio::runtime::Runtime;

use crate::ImageError;
use crate::digest::Digest;
use crate::recipe::Part;

/// A registry that sends nothing for so long counts as silent.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest time for a manifest.
pub const MANIFEST_TIME_MAX: Duration = Duration::from_secs(60);
/// So often a download may break in a row without one byte more.
pub const ATTEMPTS_MAX: u32 = 5;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// What all registries and clients understand.
const MANIFESTS: &[&str] = &[
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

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
    let RegistryAuth::Basic(user, password) = credentials(host) else { return Logins::new() };
    match Registry::reach(&image, &RegistryAuth::Anonymous).and_then(|registry| registry.digest()) {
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
    client: Client,
    credentials: RegistryAuth,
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
            let given = Registry::reach(&image, &RegistryAuth::Basic(user, password));
            // The password in an old order may have expired.
            if own == RegistryAuth::Anonymous || given.as_ref().is_ok_and(|it| it.digest().is_ok())
            {
                return given;
            }
        }
        Registry::reach(&image, &own)
    }

    fn reach(image: &Reference, credentials: &RegistryAuth) -> Result<Registry, ImageError> {
        let log_in = |protocol| Registry::log_in(image.clone(), credentials.clone(), protocol);
        let host = image.resolve_registry();
        let host = host.rsplit_once(':').map_or(host, |(name, _)| name);
        let is_here =
            host == "localhost" || host.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback());
        match log_in(ClientProtocol::Https) {
            // As docker does: what stays on this board needs no encryption.
            Err(ImageError::Unreachable { .. }) if is_here => log_in(ClientProtocol::Http),
            connected => connected,
        }
    }

    fn log_in(
        image: Reference,
        credentials: RegistryAuth,
        protocol: ClientProtocol,
    ) -> Result<Registry, ImageError> {
        // Another part of the program can have chosen the cryptography before. That one is fine, too.
        _ = rustls::crypto::ring::default_provider().install_default();
        let host = image.resolve_registry().to_owned();
        let config = ClientConfig {
            protocol,
            read_timeout: Some(SILENCE_MAX),
            connect_timeout: Some(CONNECT_MAX),
            user_agent: concat!("hedgerow/", env!("CARGO_PKG_VERSION")),
            ..ClientConfig::default()
        };
        let unreachable = |cause| ImageError::Unreachable { registry: host.clone(), cause };
        let client = Client::try_from(config).map_err(|error| unreachable(innermost(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| unreachable(error.to_string()))?;
        let registry = Registry { credentials, image, client, runtime };
        let login =
            registry.client.auth(&registry.image, &registry.credentials, RegistryOperation::Pull);
        registry.in_time(login)?;
        Ok(registry)
    }

    fn digest(&self) -> Result<String, ImageError> {
        self.in_time(self.client.fetch_manifest_digest(&self.image, &self.credentials))
    }

    pub(crate) fn manifest(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let image = self.image.clone_with_digest(digest.to_string());
        let (manifest, _) =
            self.in_time(self.client.pull_manifest_raw(&image, &self.credentials, MANIFESTS))?;
        Ok(manifest.to_vec())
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
        let response =
            self.client.pull_blob_stream_partial(&self.image, &*digest, have, None).await;
        let mut content = match response.map_err(|error| self.pause(error))? {
            BlobResponse::Partial(content) => content,
            // The registry cannot go on in the middle.
            BlobResponse::Full(content) => {
                to.set_len(0).and_then(|()| to.rewind()).map_err(disk)?;
                have = 0;
                content
            }
        };
        while let Some(bytes) =
            content.try_next().await.map_err(|error| Pause::Broken(innermost(&error)))?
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

    fn pause(&self, error: OciDistributionError) -> Pause {
        match error {
            OciDistributionError::RequestError(error) => Pause::Broken(innermost(&error)),
            OciDistributionError::ServerError { code: 500.., message, .. } => {
                Pause::Broken(message)
            }
            error => Pause::Failed(self.explain(error)),
        }
    }

    fn host(&self) -> &str {
        self.image.registry()
    }

    fn in_time<T>(
        &self,
        request: impl Future<Output = Result<T, OciDistributionError>>,
    ) -> Result<T, ImageError> {
        self.runtime.block_on(async {
            match tokio::time::timeout(MANIFEST_TIME_MAX, request).await {
                Ok(answer) => answer.map_err(|error| self.explain(error)),
                Err(_) => {
                    let cause = format!("no complete answer in {} s", MANIFEST_TIME_MAX.as_secs());
                    Err(ImageError::Unreachable { registry: self.host().to_owned(), cause })
                }
            }
        })
    }

    fn explain(&self, error: OciDistributionError) -> ImageError {
        let (registry, name) = (self.host().to_owned(), self.image.whole());
        let refused = |registry, name| match self.credentials {
            RegistryAuth::Anonymous => ImageError::CredentialsNeeded { registry, name },
            _ => ImageError::CredentialsRefused { registry, name },
        };
        match error {
            OciDistributionError::RequestError(error) => match innermost(&error) {
                // The error of rustls is hidden in several errors of other types.
                cause if cause.contains("peer certificate") => {
                    ImageError::Untrusted { registry, cause }
                }
                cause => ImageError::Unreachable { registry, cause },
            },
            OciDistributionError::AuthenticationFailure(_)
            | OciDistributionError::UnauthorizedError { .. }
            | OciDistributionError::ServerError { code: 401 | 403, .. } => refused(registry, name),
            OciDistributionError::ImageManifestNotFoundError(_)
            | OciDistributionError::ServerError { code: 404, .. } => {
                ImageError::NoSuchImage { registry, name }
            }
            OciDistributionError::RegistryError { envelope, .. } => {
                match envelope.errors.first().map(|e| &e.code) {
                    Some(OciErrorCode::Unauthorized | OciErrorCode::Denied) => {
                        refused(registry, name)
                    }
                    Some(
                        OciErrorCode::ManifestUnknown
                        | OciErrorCode::NameUnknown
                        | OciErrorCode::NotFound
                        | OciErrorCode::BlobUnknown
                        | OciErrorCode::ManifestBlobUnknown,
                    ) => ImageError::NoSuchImage { registry, name },
                    _ => ImageError::Registry { registry, name, cause: envelope.to_string() },
                }
            }
            error => ImageError::Registry { registry, name, cause: innermost(&error) },
        }
    }
}

fn parse(name: &str) -> Result<Reference, ImageError> {
    if is_path(name) {
        return Err(ImageError::OnlyOnBoards(name.to_owned()));
    }
    name.parse().map_err(|error: oci_client::ParseError| ImageError::Name {
        name: name.to_owned(),
        cause: error.to_string(),
    })
}

/// What `docker login` left on this board for the registry.
fn credentials(host: &str) -> RegistryAuth {
    // Docker keeps the credentials of its own registry under this name.
    let key = if host == "index.docker.io" { "https://index.docker.io/v1/" } else { host };
    match docker_credential::get_credential(key) {
        Ok(DockerCredential::UsernamePassword(user, password)) => {
            RegistryAuth::Basic(user, password)
        }
        Ok(DockerCredential::IdentityToken(_)) => {
            tracing::warn!(
                host,
                "cannot use an identity token. Run `docker login` with an access token as the password"
            );
            RegistryAuth::Anonymous
        }
        // Most boards have none. A registry that wants some says so.
        Err(_) => RegistryAuth::Anonymous,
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
