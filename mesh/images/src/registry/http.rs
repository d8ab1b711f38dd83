//! The requests of the OCI distribution protocol that a pull needs.
//!
//! The clients on crates.io read manifests, tokens and errors without a size limit. This client has limits.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use http_auth::ChallengeParser;
use httpdate::parse_http_date;
use reqwest::header::{
    ACCEPT, AUTHORIZATION, DATE, LOCATION, RANGE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Proxy, Request, RequestBuilder, Response, StatusCode, Url};
use rustls::ClientConfig;
use serde::Deserialize;

use super::{SILENCE_MAX, is_loopback_host};
use crate::recipe::MANIFEST_BYTES_MAX;

/// The maximum size of a token response, bytes. A token can contain a certificate chain.
const TOKEN_BYTES_MAX: u64 = 256 * 1024;
/// The maximum number of bytes that are read from an error response.
const ERROR_BYTES_MAX: u64 = 16 * 1024;
/// The maximum number of characters that are shown of an error.
const ERROR_CHARS_MAX: usize = 300;
/// This many redirects of one request are followed.
const REDIRECTS_MAX: usize = 10;
/// One request is repeated this often if the registry asks us to wait.
const WAITS_MAX: usize = 5;
/// All waits of one request together take at most this time. It is a part of [`super::MANIFEST_TIME_MAX`].
const WAIT_TIME_MAX: Duration = Duration::from_secs(30);
/// The wait after a 429 that names no time.
const USUAL_WAIT: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The accepted media types of manifests, which all registries support.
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
    /// Another error of the registry, with its message.
    Status(StatusCode, String),
    /// The answer has more than this many bytes.
    TooLarge(u64),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> Self {
        Self::Request(error)
    }
}

/// The authentication method that a registry requires.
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

/// A client that uses only these proxies, and leaves redirects to [`follow`].
pub(super) fn client(tls: ClientConfig, proxies: Vec<Proxy>) -> reqwest::Result<Client> {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(Policy::none())
        .read_timeout(SILENCE_MAX)
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(concat!("hedgerow/", env!("CARGO_PKG_VERSION")));
    proxies.into_iter().fold(builder, reqwest::ClientBuilder::proxy).build()
}

impl Repository {
    /// Asks the registry at `registry`, such as `https://ghcr.io`, how to log in for the repository `name`, and does that.
    pub(super) async fn log_in(
        client: Client,
        registry: &str,
        name: &str,
        credentials: Credentials,
    ) -> Result<Self, HttpError> {
        let root = format!("{registry}/v2/");
        let answer = follow(client.get(&root)).await?;
        let challenge = Challenge::of(&answer);
        // A transient error has no challenge, so the next request would fail as if the credentials were wrong.
        if is_transient(answer.status()) {
            successful(answer).await?;
        }
        let name = name.to_owned();
        let url = root + &name;
        let repository =
            Self { client, name, url, credentials, challenge, token: Mutex::default() };
        repository.renew_token().await?;
        Ok(repository)
    }

    /// The digest of the manifest with this tag or digest, if the registry sends that header. A HEAD request does not
    /// count as a pull.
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
        let answer = follow(self.authorized(request())).await?;
        // A token lasts for minutes, and a download can take longer.
        let has_token = matches!(self.challenge, Challenge::Token { .. });
        if answer.status() != StatusCode::UNAUTHORIZED || !has_token {
            return Ok(answer);
        }
        self.renew_token().await?;
        follow(self.authorized(request())).await
    }

    /// Adds the `Authorization` header. [`follow`] drops this header when a redirect leads to another host.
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
        let answer = follow(self.with_password(self.client.get(realm).query(&query))).await?;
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

/// Sends a request without a body, and follows redirects and requests to wait.
async fn follow(request: RequestBuilder) -> Result<Response, HttpError> {
    let (client, request) = request.build_split();
    let (request, mut time_left) = (request?, WAIT_TIME_MAX);
    for _ in 0..WAITS_MAX {
        let answer = follow_redirects(&client, &request).await?;
        let is_limited = answer.status() == StatusCode::TOO_MANY_REQUESTS;
        let wait = asked_wait(&answer).or(is_limited.then_some(USUAL_WAIT));
        let Some(wait) = wait.filter(|wait| *wait <= time_left) else { return Ok(answer) };

        drop(answer);
        tracing::debug!(?wait, "the registry is busy");
        tokio::time::sleep(wait).await;
        time_left -= wait;
    }
    follow_redirects(&client, &request).await
}

/// The time in the `Retry-After` of a busy registry, which is a number of seconds or a date (RFC 9110, section 10.2.3).
fn asked_wait(answer: &Response) -> Option<Duration> {
    let is_busy = matches!(answer.status().as_u16(), 429 | 503);
    let text = answer.headers().get(RETRY_AFTER).filter(|_| is_busy)?.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }

    // The clock of a board may be wrong, so the date is compared with that of the answer.
    let sent = answer.headers().get(DATE).and_then(|date| date.to_str().ok());
    let now = sent.and_then(|date| parse_http_date(date).ok()).unwrap_or_else(SystemTime::now);
    Some(parse_http_date(text).ok()?.duration_since(now).unwrap_or_default())
}

/// Only the original scheme, host and port get the credentials.
///
/// `reqwest` compares each hop only with the previous hop, so `reqwest` would send the credentials when another host
/// redirects to itself.
async fn follow_redirects(client: &Client, first: &Request) -> Result<Response, HttpError> {
    let (mut url, mut redirects) = (first.url().clone(), 0);
    loop {
        let mut request = Request::new(first.method().clone(), url.clone());
        *request.headers_mut() = first.headers().clone();
        if url.origin() != first.url().origin() {
            request.headers_mut().remove(AUTHORIZATION);
        }
        let answer = client.execute(request).await?;
        let Some(next) = redirect_of(&answer, &url) else { return Ok(answer) };
        if redirects == REDIRECTS_MAX {
            return Err(HttpError::Status(answer.status(), "it redirects too often".into()));
        }
        if loses_encryption(&url, &next) {
            let text = "it redirects to an address without https";
            return Err(HttpError::Status(answer.status(), text.into()));
        }
        (url, redirects) = (next, redirects + 1);
    }
}

/// Where the answer to a request for `url` leads, if it is a redirect.
fn redirect_of(answer: &Response, url: &Url) -> Option<Url> {
    let is_redirect = matches!(answer.status().as_u16(), 301..=303 | 307 | 308);
    let location = answer.headers().get(LOCATION).filter(|_| is_redirect)?;
    url.join(std::str::from_utf8(location.as_bytes()).ok()?).ok()
}

fn loses_encryption(from: &Url, to: &Url) -> bool {
    from.scheme() == "https"
        && to.scheme() != "https"
        && !to.host_str().is_some_and(is_loopback_host)
}

/// Whether the server is broken or busy. That says nothing about the image or the credentials.
fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

/// The response if it is successful, or else its error.
async fn successful(answer: Response) -> Result<Response, HttpError> {
    #[derive(Deserialize)]
    struct Envelope {
        errors: Vec<ErrorBody>,
    }
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct ErrorBody {
        code: String,
        message: String,
    }
    let status = answer.status();
    if status.is_success() {
        return Ok(answer);
    }
    let wait = asked_wait(&answer);
    // Without the body, the status still says what is wrong.
    let bytes = body(answer, ERROR_BYTES_MAX).await.unwrap_or_default();
    let envelope = serde_json::from_slice::<Envelope>(&bytes).ok();
    let ErrorBody { code, message } =
        envelope.and_then(|it| it.errors.into_iter().next()).unwrap_or_default();
    let meaning = if is_transient(status) { "" } else { &*code };
    Err(match (status.as_u16(), meaning) {
        (401, _) | (403, "") | (_, "UNAUTHORIZED" | "DENIED") => HttpError::Refused,
        (404, _) | (_, "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" | "NOT_FOUND" | "BLOB_UNKNOWN") => {
            HttpError::NotFound
        }
        _ => {
            let text =
                if code.is_empty() { String::from_utf8_lossy(&bytes) } else { message.into() };
            let mut text: String = text.trim().chars().take(ERROR_CHARS_MAX).collect();
            if let Some(wait) = wait {
                let separator = if text.is_empty() { "" } else { "; " };
                text += &format!("{separator}it asks for a pause of {} s", wait.as_secs());
            }
            HttpError::Status(status, text)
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

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::thread::{self, JoinHandle};

    use super::*;

    /// A server that sends one of `heads` for each request. The thread returns which requests had credentials.
    fn serve(heads: Vec<String>) -> (String, JoinHandle<Vec<bool>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let answer = move |head: String| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                .unwrap();
            lines.iter().any(|line| line.to_lowercase().starts_with("authorization:"))
        };
        (url, thread::spawn(move || heads.into_iter().map(answer).collect::<Vec<bool>>()))
    }

    #[test]
    fn only_the_first_host_gets_the_credentials() {
        let to = |location: &str| format!("307 Temporary Redirect\r\nlocation: {location}");
        let (cdn, at_cdn) = serve(vec![to("/b"), "200 OK".to_owned()]);
        let (registry, at_registry) = serve(vec![to("/moved"), to(&format!("{cdn}/a"))]);
        _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let client = Client::builder().redirect(Policy::none()).no_proxy().build().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let answer = runtime.block_on(follow(client.get(registry).bearer_auth("secret"))).unwrap();
        assert_eq!(answer.status(), StatusCode::OK);
        assert_eq!(at_registry.join().unwrap(), [true, true]);
        assert_eq!(at_cdn.join().unwrap(), [false, false]);
    }

    #[test]
    fn a_redirect_leaves_https_only_for_this_board() {
        let from = Url::parse("https://registry.example/v2/").unwrap();
        let loses = |to: &str| loses_encryption(&from, &Url::parse(to).unwrap());
        assert!(loses("http://cdn.example/a"));
        assert!(!loses("https://cdn.example/a"));
        assert!(!loses("http://127.0.0.1:5000/a"));
    }
}
