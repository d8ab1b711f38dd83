//! A bucket of an S3 server. Its listings must show each write at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use md5::{Digest as _, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::HeaderMap;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use rustls::{ClientConfig, RootCertStore};
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};

use super::remote::{Retries, one_line, transient};
use super::{Entry, Store, push};
use crate::pack::FILE_BYTES_MAX;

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
/// The longest name of a region, and the longest id of a version.
const REGION_BYTES_MAX: usize = 32;
const VERSION_BYTES_MAX: usize = 1024;
const COPY_SOURCE: &str = "x-amz-copy-source";
const CHECKSUM: &str = "content-md5";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_');

#[derive(Debug)]
pub(crate) struct S3 {
    client: Client,
    /// None: Amazon's, which depends on the region.
    endpoint: Option<Url>,
    bucket: Bucket,
    /// The bucket in the region that the server has named. It replaces `bucket`.
    relocated: OnceLock<Bucket>,
    /// The version of each file that a rename has created, if the bucket has versions.
    copies: Mutex<BTreeMap<String, String>>,
    keeps_versions: AtomicBool,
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
        let is_given = endpoint.is_some();
        let endpoint = endpoint.unwrap_or_else(|| amazon(&region));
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
            endpoint: is_given.then(|| endpoint.clone()),
            bucket: Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region)
                .map_err(|_| wrong())?,
            relocated: OnceLock::new(),
            copies: Mutex::default(),
            keeps_versions: AtomicBool::new(false),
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

    /// Sends a request. If the refusal names another region, this and all later requests go there.
    async fn send(&self, request: impl Fn(&Bucket) -> RequestBuilder) -> io::Result<Response> {
        if let Some(bucket) = self.relocated.get() {
            return request(bucket).send().await.map_err(link_fault);
        }
        let answer = request(&self.bucket).send().await.map_err(link_fault)?;
        let region = named_region(&answer).filter(|it| *it != self.bucket.region());
        match region.and_then(|it| self.in_region(it)) {
            Some(bucket) => {
                request(self.relocated.get_or_init(|| bucket)).send().await.map_err(link_fault)
            }
            None => Ok(answer),
        }
    }

    /// An address that the user has given stays.
    fn in_region(&self, region: &str) -> Option<Bucket> {
        let endpoint = self.endpoint.clone().or_else(|| amazon(region).parse().ok())?;
        Bucket::new(endpoint, UrlStyle::Path, self.bucket.name().to_owned(), region.to_owned()).ok()
    }

    /// Sends a request whose answer is XML or empty.
    fn call(
        &self,
        bytes: usize,
        request: impl Fn(&Bucket) -> RequestBuilder + Sync,
    ) -> io::Result<(HeaderMap, String)> {
        let failures = AtomicU32::new(0);
        self.retries.run(bytes, async || {
            let answer = self.send(&request).await?;
            let is_final = answer.status() == StatusCode::INTERNAL_SERVER_ERROR
                && failures.fetch_add(1, Ordering::Relaxed) >= INTERNAL_ERRORS_MAX;
            let headers = answer.headers().clone();
            xml(answer).await.map(|text| (headers, text)).map_err(|error| match is_final {
                true => io::Error::other(format!("{error}. Its disk may be full: look at its log")),
                false => error,
            })
        })
    }

    fn copy(&self, from: &str, to: &str) -> io::Result<HeaderMap> {
        let (key, source) = (self.key(to), format!("/{}/{}", self.bucket.name(), self.key(from)));
        let source = utf8_percent_encode(&source, ESCAPED).to_string();
        let copied = self.call(0, |bucket| {
            let mut action = bucket.put_object(Some(&self.credentials), &key);
            action.headers_mut().insert(COPY_SOURCE, &source);
            let request = self.client.put(action.sign(SIGNED_FOR));
            request.header("content-length", 0).header(COPY_SOURCE, &source)
        });
        match copied {
            Ok((headers, text)) if text.contains("CopyObjectResult") => Ok(headers),
            Ok(_) => Err(not_s3()),
            // Only packs and key files are renamed.
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                // The original is removed next, and a gateway may have shortened the range.
                let bytes = self.read(from, 0, FILE_BYTES_MAX)?;
                if !self.read(from, bytes.len() as u64, 1)?.is_empty() {
                    return Err(io::Error::other(format!(
                        "the server sends only a part of {from}"
                    )));
                }
                self.put(to, &bytes.into())
            }
            Err(error) => Err(error),
        }
    }

    /// A bucket with Object Lock demands a checksum, and all servers know this one.
    fn put(&self, file: &str, bytes: &Bytes) -> io::Result<HeaderMap> {
        let (key, checksum) = (self.key(file), BASE64.encode(&Md5::digest(bytes)));
        let answer = self.call(bytes.len(), |bucket| {
            let mut action = bucket.put_object(Some(&self.credentials), &key);
            action.headers_mut().insert(CHECKSUM, &checksum);
            let request = self.client.put(action.sign(SIGNED_FOR)).header(CHECKSUM, &checksum);
            request.header("content-length", bytes.len()).body(bytes.clone())
        });
        answer.map(|(headers, _)| headers)
    }

    fn delete(&self, file: &str, version: Option<&str>) -> io::Result<()> {
        let key = self.key(file);
        let (headers, _) = self.call(0, |bucket| {
            let mut action = bucket.delete_object(Some(&self.credentials), &key);
            if let Some(version) = version {
                action.query_mut().insert("versionId", version);
            }
            self.client.delete(action.sign(SIGNED_FOR))
        })?;
        if header(&headers, "x-amz-delete-marker") == Some("true") {
            self.keeps_versions.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Store for S3 {
    fn retries(&self) -> Option<&Retries> {
        Some(&self.retries)
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let (mut entries, mut token) = (Vec::new(), None::<String>);
        let prefix = self.key(folder) + if folder.is_empty() { "" } else { "/" };
        for _ in 0..PAGES_MAX {
            let (_, text) = self.call(0, |bucket| {
                let mut action = bucket.list_objects_v2(Some(&self.credentials));
                action.with_prefix(&prefix);
                action.with_delimiter("/");
                if let Some(token) = &token {
                    action.with_continuation_token(token);
                }
                self.client.get(action.sign(SIGNED_FOR))
            })?;
            let page = parse_listing(&text).ok_or_else(not_s3)?;
            let files = page
                .contents
                .into_iter()
                .map(|it| (it.key, it.size, it.last_modified.and_then(|it| it.try_into().ok())));
            let folders = page.common_prefixes.into_iter().map(|it| (it.prefix, None, None));
            for (key, bytes, modified) in files.chain(folders) {
                // Servers differ in how they escape the prefix. Some list the folder itself.
                let name = key.split('/').nth(prefix.matches('/').count());
                if let Some(name) = name.filter(|it| !it.is_empty()) {
                    push(&mut entries, Entry { name: name.to_owned(), bytes, modified })?;
                }
            }
            match page.next_continuation_token.filter(|it| !it.is_empty()) {
                Some(next) => token = Some(next),
                None if element(&text, "IsTruncated") == "true" => break,
                None => return Ok(entries),
            }
        }
        Err(io::Error::other("the server does not give the whole listing"))
    }

    fn read(&self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (key, last) = (self.key(file), offset + length.max(1) as u64 - 1);
        self.retries.run(length, async || {
            let request = |bucket: &Bucket| {
                let url = bucket.get_object(Some(&self.credentials), &key).sign(SIGNED_FOR);
                self.client.get(url).header("range", format!("bytes={offset}-{last}"))
            };
            let answer = self.send(request).await?;
            let has_range = offset == 0 || answer.headers().contains_key("content-range");
            match answer.status() {
                StatusCode::RANGE_NOT_SATISFIABLE => Ok(Vec::new()),
                status if status.is_success() && has_range => body(answer, length).await,
                _ => xml(answer).await.and(Err(not_s3())),
            }
        })
    }

    fn write(&self, _: &str, file: &str, bytes: &Bytes) -> io::Result<()> {
        self.put(file, bytes).map(drop)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let headers = self.copy(from, to)?;
        let version = header(&headers, "x-amz-version-id");
        if let Some(version) = version.filter(|it| *it != "null" && it.len() <= VERSION_BYTES_MAX) {
            let mut copies = self.copies.lock().unwrap_or_else(PoisonError::into_inner);
            copies.insert(to.to_owned(), version.to_owned());
        }
        self.remove(from)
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

    /// A bucket with versions keeps the original of a renamed file, as its owner wants. The copy must not stay, too.
    fn remove(&self, file: &str) -> io::Result<()> {
        let copy = self.copies.lock().unwrap_or_else(PoisonError::into_inner).remove(file);
        // Object Lock or the rights of the key may forbid the removal of a version.
        if copy.is_some_and(|version| self.delete(file, Some(&version)).is_ok()) {
            return Ok(());
        }
        self.delete(file, None)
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

fn amazon(region: &str) -> String {
    format!("https://s3.{region}.amazonaws.com")
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The region of the bucket, as a refusal names it. It may become a part of a host name, so it must be one word.
fn named_region(answer: &Response) -> Option<&str> {
    let region = header(answer.headers(), "x-amz-bucket-region")?;
    let is_word = (1..=REGION_BYTES_MAX).contains(&region.len())
        && region.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    (is_word && matches!(answer.status().as_u16(), 301 | 307 | 400)).then_some(region)
}

/// The parser demands Amazon's XML namespace. Google has another one, and some servers have none.
fn parse_listing(text: &str) -> Option<ListObjectsV2Response> {
    let (_, content) = text.split_once("<ListBucketResult")?.1.split_once('>')?;
    let listing = format!(r#"<ListBucketResult xmlns="{NAMESPACE}">{content}"#);
    ListObjectsV2::parse_response(&listing)
        // Times in another format are left out.
        .or_else(|_| ListObjectsV2::parse_response(&listing.replace("LastModified>", "Skipped>")))
        .ok()
        // An entry without a size would be taken for a folder.
        .filter(|page| page.contents.iter().all(|it| it.size.is_some()))
}

fn client(endpoint: &Url) -> Result<Client, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ))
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
    if let Some(region) = named_region(&answer).filter(|_| status.is_redirection()) {
        let why = format!("the bucket is in the region {region}. Use the address of that region");
        return Err(io::Error::other(why));
    }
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
        (200 | 408 | 429 | 500 | 502.., _) | (_, "RequestTimeout" | "BadDigest") => {
            return transient(&said);
        }
        (501, _) => return io::Error::new(ErrorKind::Unsupported, said),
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
    fn another_region_changes_only_the_address_of_amazon() {
        let variable = |name: &str| [KEY_ID, SECRET].contains(&name).then(|| "key".to_owned());
        for (address, moved) in [
            ("//store/a", "https://s3.eu-central-1.amazonaws.com/store/"),
            ("https://host.invalid/store/a", "https://host.invalid/store/"),
        ] {
            let bucket = S3::new(address, &variable).unwrap().in_region("eu-central-1").unwrap();
            assert_eq!((bucket.base_url().as_str(), bucket.region()), (moved, "eu-central-1"));
        }
    }

    #[test]
    fn a_listing_needs_sizes_but_no_valid_times() {
        let parse = |facts: &str| {
            let entry = format!("<Contents><Key>a</Key>{facts}</Contents>");
            parse_listing(&format!("<ListBucketResult>{entry}</ListBucketResult>"))
        };
        let page = parse("<LastModified>Friday</LastModified><Size>3</Size>").unwrap();
        assert_eq!((page.contents[0].size, page.contents[0].last_modified), (Some(3), None));
        assert!(parse("").is_none());
    }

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
