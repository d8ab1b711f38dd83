//! An S3 server on loopback that has the habits of real providers, and logs its requests. It checks no signature.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use hedgerow_backup::Target;
use md5::{Digest as _, Md5};
use percent_encoding::percent_decode_str;

pub(crate) const REGION: &str = "eu-central-1";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Habit {
    Plain,
    /// Listings have Google's XML namespace.
    Google,
    /// Requests must be signed for [`REGION`].
    OtherRegion,
    /// That region has another address.
    OtherAddress,
    NoCopy,
    Versions,
    /// It has versions, which cannot be removed, and uploads need a checksum.
    Locked,
}

pub(crate) struct Bucket {
    address: String,
    state: Arc<Mutex<State>>,
}

pub(crate) struct State {
    habit: Habit,
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    /// The size of the old versions.
    pub(crate) hidden_bytes: usize,
    /// The method and the key of each request. A listing has no key.
    pub(crate) requests: Vec<String>,
}

struct Request {
    method: String,
    key: String,
    /// The headers and the query.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// The status, the header lines and the body.
type Answer = (u16, String, Vec<u8>);

impl Bucket {
    pub(crate) fn start(habit: Habit) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("s3:http://{}/store", listener.local_addr().unwrap());
        let state = State { habit, objects: BTreeMap::new(), hidden_bytes: 0, requests: vec![] };
        let state = Arc::new(Mutex::new(state));
        let shared = state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = shared.clone();
                thread::spawn(move || serve(&stream, &state));
            }
        });
        Self { address, state }
    }

    pub(crate) fn target(&self) -> Target {
        let variable = |name: &str| name.contains("ACCESS_KEY").then(|| "key".to_owned());
        Target::parse_with(self.address.as_ref(), &variable).unwrap()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// How many requests with this beginning `act` causes.
    pub(crate) fn count(&self, beginning: &str, act: impl FnOnce()) -> usize {
        self.state().requests.clear();
        act();
        self.state().requests.iter().filter(|it| it.starts_with(beginning)).count()
    }
}

impl State {
    pub(crate) fn bytes(&self) -> usize {
        self.hidden_bytes + self.objects.values().map(Vec::len).sum::<usize>()
    }

    fn answer(&mut self, request: Request) -> Answer {
        self.requests.push(format!("{} {}", request.method, request.key));
        let is_signed_for_region = request.fields["X-Amz-Credential"].contains(REGION);
        if self.habit == Habit::OtherAddress
            || self.habit == Habit::OtherRegion && !is_signed_for_region
        {
            return (301, format!("x-amz-bucket-region: {REGION}\r\n"), Vec::new());
        }
        match &*request.method {
            "GET" if request.key.is_empty() => self.list(&request.fields["prefix"]),
            "GET" => self.read(&request),
            "PUT" => self.write(request),
            _ => self.remove(&request),
        }
    }

    fn has_versions(&self) -> bool {
        matches!(self.habit, Habit::Versions | Habit::Locked)
    }

    fn list(&self, prefix: &str) -> Answer {
        let time = jiff::Timestamp::UNIX_EPOCH;
        let rows = self.objects.iter().filter_map(|(key, bytes)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((name, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{key}</Key><LastModified>{time}</LastModified><ETag>x</ETag><Size>{}</Size></Contents>",
                    bytes.len()
                ),
            })
        });
        let namespace = match self.habit {
            Habit::Google => "http://doc.s3.amazonaws.com/2006-03-01",
            _ => "http://s3.amazonaws.com/doc/2006-03-01/",
        };
        let rows = String::from_iter(rows);
        let text = format!("<ListBucketResult xmlns='{namespace}'>{rows}</ListBucketResult>");
        (200, String::new(), text.into())
    }

    fn read(&self, request: &Request) -> Answer {
        let Some(bytes) = self.objects.get(&request.key) else { return refusal(404, "NoSuchKey") };
        let (first, last) = request.fields["range"]["bytes=".len()..].split_once('-').unwrap();
        let [first, last] = [first, last].map(|it| it.parse::<usize>().unwrap());
        let Some(part) = bytes.get(first..bytes.len().min(last + 1)) else {
            return refusal(416, "InvalidRange");
        };
        (206, format!("content-range: bytes {first}-{last}/*\r\n"), part.to_vec())
    }

    fn write(&mut self, request: Request) -> Answer {
        let checksum = || data_encoding::BASE64.encode(&Md5::digest(&request.body));
        let (bytes, text) = match request.fields.get("x-amz-copy-source") {
            Some(_) if self.habit == Habit::NoCopy => return refusal(501, "NotImplemented"),
            Some(source) => {
                (self.objects[&source["/store/".len()..]].clone(), "<CopyObjectResult/>")
            }
            None if self.habit == Habit::Locked
                && request.fields.get("content-md5") != Some(&checksum()) =>
            {
                return refusal(400, "InvalidRequest");
            }
            None => (request.body, ""),
        };
        self.objects.insert(request.key, bytes);
        let headers = if self.has_versions() { "x-amz-version-id: 1\r\n" } else { "" };
        (200, headers.to_owned(), text.into())
    }

    fn remove(&mut self, request: &Request) -> Answer {
        let names_version = request.fields.contains_key("versionId");
        if names_version && self.habit == Habit::Locked {
            return refusal(403, "AccessDenied");
        }
        let removed = self.objects.remove(&request.key).unwrap_or_default();
        if names_version || !self.has_versions() {
            return (204, String::new(), Vec::new());
        }
        self.hidden_bytes += removed.len();
        (204, "x-amz-delete-marker: true\r\n".to_owned(), Vec::new())
    }
}

fn refusal(status: u16, code: &str) -> Answer {
    (status, String::new(), format!("<Error><Code>{code}</Code></Error>").into())
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) {
    let mut reader = BufReader::new(stream);
    while let Some(request) = read_request(&mut reader) {
        let (status, headers, body) = state.lock().unwrap().answer(request);
        let head =
            format!("HTTP/1.1 {status} X\r\n{headers}content-length: {}\r\n\r\n", body.len());
        if stream.write_all(&[head.as_bytes(), &body].concat()).is_err() {
            return;
        }
    }
}

fn read_request(reader: &mut BufReader<&TcpStream>) -> Option<Request> {
    let lines = reader.lines().map_while(Result::ok).take_while(|it| !it.is_empty());
    let lines = Vec::from_iter(lines);
    let mut words = lines.first()?.split(' ');
    let (method, (path, query)) = (words.next()?.to_owned(), words.next()?.split_once('?')?);
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let headers = lines[1..].iter().filter_map(|it| it.split_once(": "));
    let fields = headers.chain(query.split('&').map(|it| it.split_once('=').unwrap_or((it, ""))));
    let fields = BTreeMap::from_iter(fields.map(|(name, value)| (name.to_owned(), decode(value))));
    let mut body = vec![0; fields.get("content-length").map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;
    Some(Request { method, key: decode(path.strip_prefix("/store/")?), fields, body })
}
