//! A bucket of an S3 server. Its listings must show each write at once.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use rustls::{ClientConfig, RootCertStore};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};

use super::remote::{Retries, one_line, transient};
use super::{Entry, Store, push};

/// The variables that are read, as the tools of AWS name them.
pub(crate) const VARIABLES: [&str; 7] =
    [KEY_ID, SECRET, TOKEN, ENDPOINTS[0], ENDPOINTS[1], REGIONS[0], REGIONS[1]];
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const ENDPOINTS: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

const SIGNED_FOR: Duration = Duration::from_secs(900);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The limits of an answer in XML, and of the pages of one listing.
const XML_BYTES_MAX: usize = 4 << 20;
const PAGES_MAX: usize = 10_000;
/// Some servers have no other answer than 500 for a full disk.
const INTERNAL_ERRORS_MAX: u32 = 5;
const COPY_SOURCE: &str = "x-amz-copy-source";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_');

#[derive(Debug)]
pub(crate) struct S3 {
    client: Client,
    bucket: Bucket,
    credentials: Credentials,
    /// Empty, or with a final slash.
    prefix: String,
    retries: Retries,
}

impl S3 {
    /// `address` is what follows `s3:`, that is `//BUCKET/FOLDER` or `[https://]HOST/BUCKET/FOLDER`. Sends nothing.
    pub(crate) fn new(
        address: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let variable =
            |name| variable(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
        let region =
            REGIONS.into_iter().find_map(variable).unwrap_or_else(|| "us-east-1".to_owned());
        let (endpoint, path) = match address.strip_prefix("//") {
            Some(path) => (ENDPOINTS.into_iter().find_map(variable), path),
            None => {
                let (scheme, rest) = address.split_once("://").unwrap_or(("https", address));
                let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
                (Some(format!("{scheme}://{host}")), path)
            }
        };
        let mut names = path.split('/').filter(|it| !matches!(*it, "" | "."));
        let is_bucket =
            |it: &&str| it.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        let name = names.next().filter(is_bucket).filter(|_| path.split('/').all(|it| it != ".."));
        let name = name.ok_or("write s3://BUCKET/FOLDER, or s3:https://HOST/BUCKET/FOLDER")?;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let wrong = || {
            format!(
                "write s3:https://HOST/BUCKET/FOLDER, or s3://BUCKET/FOLDER with {}=https://HOST",
                ENDPOINTS[1]
            )
        };
        let endpoint = Url::parse(&endpoint)
            .ok()
            .filter(|it| it.username().is_empty() && it.path().ends_with('/'))
            .ok_or_else(wrong)?;
        let (id, secret) = variable(KEY_ID).zip(variable(SECRET)).ok_or_else(|| {
            format!("set the variables {KEY_ID} and {SECRET}. `sudo` needs -E to pass them on")
        })?;
        Ok(Self {
            client: client(&endpoint).map_err(|error| error.to_string())?,
            bucket: Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region)
                .map_err(|_| wrong())?,
            credentials: match variable(TOKEN) {
                Some(token) => Credentials::new_with_token(id, secret, token),
                None => Credentials::new(id, secret),
            },
            prefix: names.map(|it| format!("{it}/")).collect(),
            retries: Retries::default(),
        })
    }

    fn key(&self, file: &str) -> String {
        format!("{}{file}", self.prefix)
    }

    /// Sends a request whose answer is XML or empty.
    fn call(
        &self,
        bytes: usize,
        request: impl Fn() -> RequestBuilder + Sync,
    ) -> io::Result<String> {
        let failures = AtomicU32::new(0);
        self.retries.run(bytes, async || {
            let answer = request().send().await.map_err(link_fault)?;
            let is_final = answer.status() == StatusCode::INTERNAL_SERVER_ERROR
                && failures.fetch_add(1, Ordering::Relaxed) >= INTERNAL_ERRORS_MAX;
            xml(answer).await.map_err(|error| match is_final {
                true => io::Error::other(format!("{error}. Its disk may be full: look at its log")),
                false => error,
            })
        })
    }
}

impl Store for S3 {
    fn retries(&self) -> Option<&Retries> {
        Some(&self.retries)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let (mut entries, mut action) =
            (Vec::new(), self.bucket.list_objects_v2(Some(&self.credentials)));
        let prefix = self.key(folder) + if folder.is_empty() { "" } else { "/" };
        action.with_prefix(&prefix);
        action.with_delimiter("/");
        for _ in 0..PAGES_MAX {
            let text = self.call(0, || self.client.get(action.sign(SIGNED_FOR)))?;
            let page = ListObjectsV2::parse_response(&text).map_err(|_| not_s3())?;
            let files = page.contents.into_iter().map(|it| {
                (
                    it.key,
                    Some(it.size),
                    it.last_modified
                        .parse::<jiff::Timestamp>()
                        .ok()
                        .and_then(|it| it.try_into().ok()),
                )
            });
            let folders = page.common_prefixes.into_iter().map(|it| (it.prefix, None, None));
            for (key, bytes, modified) in files.chain(folders) {
                // Servers differ in how they escape the prefix. Some list the folder itself.
                let name = key.split('/').nth(prefix.matches('/').count());
                if let Some(name) = name.filter(|it| !it.is_empty()) {
                    push(&mut entries, Entry { name: name.to_owned(), bytes, modified })?;
                }
            }
            match page.next_continuation_token.filter(|it| !it.is_empty()) {
                Some(token) => action.with_continuation_token(token),
                None if element(&text, "IsTruncated") == "true" => break,
                None => return Ok(entries),
            }
        }
        Err(io::Error::other("the server does not give the whole listing"))
    }

    fn read(&self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (key, last) = (self.key(file), offset + length.max(1) as u64 - 1);
        self.retries.run(length, async || {
            let url = self.bucket.get_object(Some(&self.credentials), &key).sign(SIGNED_FOR);
            let request = self.client.get(url).header("range", format!("bytes={offset}-{last}"));
            let answer = request.send().await.map_err(link_fault)?;
            let has_range = offset == 0 || answer.headers().contains_key("content-range");
            match answer.status() {
                StatusCode::RANGE_NOT_SATISFIABLE => Ok(Vec::new()),
                status if status.is_success() && has_range => body(answer, length).await,
                _ => xml(answer).await.and(Err(not_s3())),
            }
        })
    }

    fn write(&self, _: &str, file: &str, bytes: &Bytes) -> io::Result<()> {
        let key = self.key(file);
        let action = self.bucket.put_object(Some(&self.credentials), &key);
        let request =
            || self.client.put(action.sign(SIGNED_FOR)).header("content-length", bytes.len());
        self.call(bytes.len(), || request().body(bytes.clone())).map(drop)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (key, source) = (self.key(to), format!("/{}/{}", self.bucket.name(), self.key(from)));
        let source = utf8_percent_encode(&source, ESCAPED).to_string();
        let mut action = self.bucket.put_object(Some(&self.credentials), &key);
        action.headers_mut().insert(COPY_SOURCE, &source);
        let request = || self.client.put(action.sign(SIGNED_FOR)).header("content-length", 0);
        match self.call(0, || request().header(COPY_SOURCE, &source))?.contains("CopyObjectResult")
        {
            true => self.remove(from),
            false => Err(not_s3()),
        }
    }

    /// Each process looks for foreign files after it has written its own. So at most one of them succeeds.
    fn rename_folder(&self, from: &str, to: &str) -> io::Result<()> {
        if self.list(to)?.is_empty() {
            let names = Vec::from_iter(self.list(from)?.into_iter().map(|it| it.name));
            names
                .iter()
                .try_for_each(|it| self.rename(&format!("{from}/{it}"), &format!("{to}/{it}")))?;
            let found = self.list(to)?;
            if !found.is_empty() && found.iter().all(|it| names.contains(&it.name)) {
                return Ok(());
            }
            names.iter().try_for_each(|it| self.remove(&format!("{to}/{it}")))?;
        }
        Err(io::Error::other("another command is creating it: repeat this one"))
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        let key = self.key(file);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        self.call(0, || self.client.delete(action.sign(SIGNED_FOR))).map(drop)
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

fn client(endpoint: &Url) -> Result<Client, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(concat!("hedgerow/", env!("CARGO_PKG_VERSION")));
    let host = endpoint.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_here = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    Ok(if is_here { builder.no_proxy() } else { builder }.build()?)
}

async fn body(mut answer: Response, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() <= bytes_max
        && let Some(more) = answer.chunk().await.map_err(link_fault)?
    {
        bytes.extend_from_slice(&more);
    }
    bytes.truncate(bytes_max);
    Ok(bytes)
}

/// The answer to a copy can have an error behind the status 200.
async fn xml(answer: Response) -> io::Result<String> {
    let status = answer.status();
    let text = String::from_utf8_lossy(&body(answer, XML_BYTES_MAX).await?).into_owned();
    match status.is_success() && !text.contains("<Error>") {
        true => Ok(text),
        false => Err(refusal(status.as_u16(), element(&text, "Code"), element(&text, "Message"))),
    }
}

fn refusal(status: u16, code: &str, message: &str) -> io::Error {
    let said = one_line(&format!("the server answers {status} {code} {message}"));
    let lower = said.to_lowercase();
    let is_full =
        ["quota", "storagefull", "no space", "storage cap"].iter().any(|it| lower.contains(it));
    let advice = match (status, code) {
        (_, "NoSuchKey") => return ErrorKind::NotFound.into(),
        _ if is_full || status == 507 => return ErrorKind::StorageFull.into(),
        (200 | 408 | 429 | 500 | 502.., _) | (_, "RequestTimeout") => return transient(&said),
        (_, "NoSuchBucket") => "Create the bucket first".to_owned(),
        (401 | 403, _) => {
            format!("Check {KEY_ID}, {SECRET}, the rights of that key, and the clock")
        }
        _ => format!("Check the address, and {}", REGIONS[0]),
    };
    io::Error::other(format!("{said}. {advice}"))
}

fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    xml.split_once(&format!("<{name}>"))
        .and_then(|(_, rest)| rest.split('<').next())
        .unwrap_or_default()
}

/// The URL has the signature, so no message shows it.
fn link_fault(error: reqwest::Error) -> io::Error {
    let error: &dyn Error = &error.without_url();
    let cause = std::iter::successors(Some(error), |it| (*it).source()).last().unwrap_or(error);
    match cause.to_string() {
        text if text.contains("InvalidContentType") => {
            transient("the server speaks no TLS, so it may need http://")
        }
        // These are repeated, too: a router without a link may answer with a certificate of its own.
        text if text.contains("UnknownIssuer") => transient(
            "its certificate is not trusted. Add the issuer to the certificates of this computer",
        ),
        text if text.contains("CaUsedAsEndEntity") => {
            transient("its certificate is that of an authority. Give the server one with CA:FALSE")
        }
        text => transient(&text),
    }
}

fn not_s3() -> io::Error {
    io::Error::other("the answer is not that of an S3 server. Check the address and the port")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_key_counts_as_a_missing_file() {
        use ErrorKind::{ConnectionAborted, NotFound, Other, StorageFull};
        for (status, code, kind) in [
            (404, "NoSuchKey", NotFound),
            (404, "NoSuchBucket", Other),
            (404, "", Other),
            (403, "QuotaExceeded", StorageFull),
            (200, "InternalError", ConnectionAborted),
            (503, "SlowDown", ConnectionAborted),
        ] {
            assert_eq!(refusal(status, code, "").kind(), kind, "{status} {code}");
        }
    }
}
