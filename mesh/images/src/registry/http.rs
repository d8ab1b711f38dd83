//! The requests of the OCI distribution protocol that a pull needs.
//!
//! The clients on crates.io read manifests, tokens and errors whole, however long they are. This one stops at a limit.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http_auth::ChallengeParser;
use oci_spec::distribution::Reference;
use reqwest::header::{ACCEPT, RANGE, WWW_AUTHENTICATE};
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use serde::Deserialize;

use super::SILENCE_MAX;
use crate::recipe::MANIFEST_BYTES_MAX;

/// The largest answer with a token, bytes. A token can carry a chain of certificates.
const TOKEN_BYTES_MAX: u64 = 256 * 1024;
/// So much of an error is read, bytes.
const ERROR_BYTES_MAX: u64 = 16 * 1024;
/// So much of an error is shown, characters.
const ERROR_CHARS_MAX: usize = 300;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// What all registries and clients understand.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";

/// A user and a password. None: anonymous.
pub(super) type Credentials = Option<(String, String)>;

/// Why a request has failed.
#[derive(Debug)]
pub(super) enum HttpError {
    /// There is no answer, or a broken one.
    Request(reqwest::Error),
    /// The registry wants other credentials.
    Refused,
    NotFound,
    /// Another error of the registry, in its words.
    Status(StatusCode, String),
    /// The answer has more than so many bytes.
    TooLarge(u64),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> Self {
        Self::Request(error)
    }
}

/// How a registry wants to know who asks.
enum Challenge {
    None,
    Password,
    Token { realm: String, service: Option<String> },
}

/// The repository of one image in its registry.
pub(super) struct Repository {
    client: Client,
    name: String,
    url: String,
    credentials: Credentials,
    challenge: Challenge,
    token: Mutex<Option<String>>,
}

impl Repository {
    /// Asks the registry how to log in, and does that. `scheme` is `https` or `http`.
    pub(super) async fn log_in(
        scheme: &str,
        image: &Reference,
        credentials: Credentials,
    ) -> Result<Self, HttpError> {
        // Another part of the program can have chosen the cryptography before. That one is fine, too.
        _ = rustls::crypto::ring::default_provider().install_default();
        let client = Client::builder()
            .read_timeout(SILENCE_MAX)
            .connect_timeout(CONNECT_MAX)
            .user_agent(concat!("hedgerow/", env!("CARGO_PKG_VERSION")))
            .build()?;
        let root = format!("{scheme}://{}/v2/", image.resolve_registry());
        let challenge = Challenge::of(&client.get(&root).send().await?);
        let name = image.repository().to_owned();
        let url = root + &name;
        let repository =
            Self { client, name, url, credentials, challenge, token: Mutex::default() };
        repository.renew_token().await?;
        Ok(repository)
    }

    /// The digest of the manifest with this tag or digest, if the registry tells it. This request counts as no download.
    pub(super) async fn digest(&self, reference: &str) -> Result<Option<String>, HttpError> {
        let answer = self.send(|| self.manifest_request(Method::HEAD, reference)).await?;
        let digest = answer.headers().get("docker-content-digest");
        let digest = digest.filter(|_| answer.status().is_success());
        Ok(digest.and_then(|digest| digest.to_str().ok()).map(str::to_owned))
    }

    pub(super) async fn manifest(&self, reference: &str) -> Result<Vec<u8>, HttpError> {
        let answer = self.send(|| self.manifest_request(Method::GET, reference)).await?;
        body(successful(answer).await?, MANIFEST_BYTES_MAX).await
    }

    /// Asks for a blob from this byte on. The caller limits the body.
    pub(super) async fn blob(&self, digest: &str, from: u64) -> Result<Response, HttpError> {
        let url = format!("{}/blobs/{digest}", self.url);
        let request = || self.client.get(&url).header(RANGE, format!("bytes={from}-"));
        successful(self.send(request).await?).await
    }

    fn manifest_request(&self, method: Method, reference: &str) -> RequestBuilder {
        let url = format!("{}/manifests/{reference}", self.url);
        self.client.request(method, url).header(ACCEPT, MANIFESTS)
    }

    async fn send(&self, request: impl Fn() -> RequestBuilder) -> Result<Response, HttpError> {
        let answer = self.authorized(request()).send().await?;
        // A token lasts for minutes, and a download can take longer.
        let has_token = matches!(self.challenge, Challenge::Token { .. });
        if answer.status() != StatusCode::UNAUTHORIZED || !has_token {
            return Ok(answer);
        }
        self.renew_token().await?;
        Ok(self.authorized(request()).send().await?)
    }

    /// `reqwest` drops this header when a redirect leads to another host.
    fn authorized(&self, request: RequestBuilder) -> RequestBuilder {
        match (&self.challenge, &*self.token.lock().unwrap_or_else(PoisonError::into_inner)) {
            (Challenge::Password, _) => self.with_password(request),
            (_, Some(token)) => request.bearer_auth(token),
            (_, None) => request,
        }
    }

    fn with_password(&self, request: RequestBuilder) -> RequestBuilder {
        match &self.credentials {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }

    async fn renew_token(&self) -> Result<(), HttpError> {
        #[derive(Deserialize, Default)]
        struct Granted {
            token: Option<String>,
            access_token: Option<String>,
        }
        let Challenge::Token { realm, service } = &self.challenge else { return Ok(()) };
        let scope = format!("repository:{}:pull", self.name);
        let mut query = vec![("scope", &scope)];
        query.extend(service.iter().map(|service| ("service", service)));
        let answer = self.with_password(self.client.get(realm).query(&query)).send().await?;
        let (status, answer) = (answer.status(), successful(answer).await?);
        let granted = serde_json::from_slice(&body(answer, TOKEN_BYTES_MAX).await?);
        let Granted { token, access_token } = granted.unwrap_or_default();
        let token = token.filter(|token| !token.is_empty()).or(access_token);
        let token = token.ok_or_else(|| HttpError::Status(status, "it gives no token".into()))?;
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = Some(token);
        Ok(())
    }
}

impl Challenge {
    fn of(answer: &Response) -> Self {
        let headers = answer.headers().get_all(WWW_AUTHENTICATE);
        let texts = headers.iter().filter_map(|header| header.to_str().ok());
        let mut all = texts.flat_map(ChallengeParser::new).map_while(Result::ok);
        let bearer = all.find(|it| it.scheme.eq_ignore_ascii_case("bearer"));
        let value = |key: &str| {
            let mut values = bearer.as_ref()?.params.iter();
            values.find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, it)| it.to_unescaped())
        };
        match value("realm") {
            Some(realm) => Self::Token { realm, service: value("service") },
            None if answer.headers().contains_key(WWW_AUTHENTICATE) => Self::Password,
            None => Self::None,
        }
    }
}

/// The answer, or the error that it tells.
async fn successful(answer: Response) -> Result<Response, HttpError> {
    #[derive(Deserialize)]
    struct Envelope {
        errors: Vec<Told>,
    }
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Told {
        code: String,
        message: String,
    }
    let status = answer.status();
    if status.is_success() {
        return Ok(answer);
    }
    // Without the body, the status still says what is wrong.
    let bytes = body(answer, ERROR_BYTES_MAX).await.unwrap_or_default();
    let envelope = serde_json::from_slice::<Envelope>(&bytes).ok();
    let Told { code, message } =
        envelope.and_then(|it| it.errors.into_iter().next()).unwrap_or_default();
    Err(match (status.as_u16(), &*code) {
        (401, _) | (403, "") | (_, "UNAUTHORIZED" | "DENIED") => HttpError::Refused,
        (404, _) | (_, "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" | "NOT_FOUND" | "BLOB_UNKNOWN") => {
            HttpError::NotFound
        }
        _ => {
            let words =
                if code.is_empty() { String::from_utf8_lossy(&bytes) } else { message.into() };
            HttpError::Status(status, words.trim().chars().take(ERROR_CHARS_MAX).collect())
        }
    })
}

/// Reads the body, and stops as soon as it is too long.
async fn body(mut answer: Response, bytes_max: u64) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    while let Some(bytes) = answer.chunk().await? {
        if (body.len() + bytes.len()) as u64 > bytes_max {
            return Err(HttpError::TooLarge(bytes_max));
        }
        body.extend_from_slice(&bytes);
    }
    Ok(body)
}
