//! Fuzzes what peers, clients and containers send on streams and sockets.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use hedgerow::fuzz::{Channel, Frame, bulk_message, receive, send};
use hedgerow_core::base::codec;
use hedgerow_files::wire::{PACKET_BYTES_MAX, Progress, Request, Suspect};
use hedgerow_network::publish::fuzz;
use hedgerow_sys::frame;
use hyper::Version;
use hyper::header::HeaderValue;
use tokio::io::AsyncReadExt as _;

use crate::bytes::Bytes;
use crate::group::{Parser, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("pieces", |it| block_on(pieces(it)), || texts(&["\x02\x03\0abc\x01\0d\0\0"])),
    (
        "paced",
        |it| block_on(paced(it)),
        || texts(&["\x02\x0a\0\0\0\0\0\0\0\0\0ab\x09\0\x04\0\0\0\0\0\0\0c"]),
    ),
    ("bulk", bulk, || {
        texts(&[
            "\0\0\x03\x01a\0\x01\x02\0",
            "\0\x04\x01\x01\x02\x03",
            "\x01\x01\x02no",
            "\x01\x03\x01a\x01",
        ])
    }),
    ("remote", |it| block_on(remote(it)), remote_seeds),
    ("headers", headers, || texts(&REQUESTS)),
    ("filters", filters, || {
        texts(&[r#"{"name":["^app","b$"],"id":["0a"]}"#, r#"{"driver":{"bridge":true}}"#])
    }),
    ("packets", packets, || texts(&PACKETS)),
];

/// Both readers of pieces agree, however the bytes arrive.
async fn pieces(data: &[u8]) {
    let [step, data @ ..] = data else { return };
    let mut read = Vec::new();
    let ended = fuzz::pipe(Trickle::new(data, *step)).read_to_end(&mut read).await;
    let read = ended.ok().map(|_| read);
    assert_eq!(fuzz::read_pieces(data, usize::MAX).await, read);
    assert_eq!(fuzz::read_pieces(data, LIMIT).await, read.filter(|it| it.len() <= LIMIT));
}

/// A paced stream gives the data of its complete pieces, and refuses the acknowledgement of bytes that it has not sent.
async fn paced(data: &[u8]) {
    let [step, data @ ..] = data else { return };
    let (mut stream, mut read) = (fuzz::paced(Trickle::new(data, *step)), Vec::new());
    stream.write_all(&[0; LIMIT]).await.unwrap();
    stream.flush().await.unwrap();
    let is_accepted = stream.read_to_end(&mut read).await.is_ok();
    let (mut rest, mut expected) = (data, Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk()
        && let Some((piece, tail)) = tail.split_at_checked(u16::from_le_bytes(*length).into())
    {
        assert!(!is_accepted || piece.len() >= 8 && Bytes(piece).long() <= LIMIT as u64);
        expected.extend_from_slice(piece.get(8..).unwrap_or_default());
        rest = tail;
    }
    assert!(if is_accepted { expected == read } else { expected.starts_with(&read) });
}

fn bulk(data: &[u8]) {
    let Some(message) = bulk_message(data) else { return };
    assert_eq!(bulk_message(&codec::encode(&message).unwrap()), Some(message));
}

/// Any frames give messages within the limit. A message that spans frames arrives as it was sent.
async fn remote(data: &[u8]) {
    let channel = Channel::new(tokio::io::join(io::Cursor::new(data.to_vec()), tokio::io::sink()));
    while let Some(message) = receive(&channel, LIMIT).await {
        assert!(message.len() <= LIMIT);
    }
    let [near, far] = <[_; 2]>::from(tokio::io::duplex(4096)).map(Channel::new);
    let message = data.repeat(8);
    let (_, received) = tokio::join!(send(&near, &message), receive(&far, message.len()));
    assert_eq!(received, Some(message));
}

fn remote_seeds() -> Vec<Vec<u8>> {
    let output = |bytes: &[u8]| Frame::Output(bytes.to_vec().try_into().unwrap());
    let frames =
        [Frame::Window(8), output(b"\x03\0\0\0a"), output(b""), output(b"bc"), Frame::Exit(0)];
    vec![
        frames.iter().flat_map(|it| frame::encode(&codec::encode(it).unwrap())).collect(),
        vec![7; 2100],
    ]
}

/// A forwarded request has one host, one framing, the client's true address, and no header of the client's connection.
fn headers(data: &[u8]) {
    let mut lines = data.split(|it| *it == b'\n');
    let [method, uri, minor] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let version = if minor == b"0" { Version::HTTP_10 } else { Version::HTTP_11 };
    let mut request = hyper::Request::builder().method(method).uri(uri).version(version);
    for mut parts in lines.map(|it| it.splitn(2, |it| *it == b':')) {
        request = request.header(parts.next().unwrap(), parts.next().unwrap_or_default());
    }
    let Ok((mut head, ())) = request.body(()).map(hyper::Request::into_parts) else { return };
    let [chunked, length] =
        ["transfer-encoding", "content-length"].map(|it| head.headers.contains_key(it));
    let Some(is_upgrade) = fuzz::rewrite_request(&mut head, &HeaderValue::from_static("client"))
    else {
        return;
    };
    let count = |name| head.headers.get_all(name).iter().count();
    assert_eq!((count("host"), count("x-forwarded-for"), head.uri.host()), (1, 1, None));
    assert!(head.headers["x-forwarded-for"].as_bytes().ends_with(b"client"));
    assert_eq!(count("transfer-encoding"), usize::from(chunked));
    assert_eq!(count("content-length") > 0, length && !chunked);
    assert_eq!(["connection", "upgrade"].map(count), [usize::from(is_upgrade); 2]);
    assert_eq!(["te", "expect", "keep-alive", "proxy-authorization"].map(count), [0; 4]);
}

/// Docker's filters mean the same as lists and as sets.
fn filters(data: &[u8]) {
    let matches =
        |text: &str| hedgerow_containers::fuzz::matches_network(text, "app_default", "0a1b");
    let found = matches(&String::from_utf8_lossy(data));
    let Ok(lists) = serde_json::from_slice::<BTreeMap<String, Vec<String>>>(data) else { return };
    let sets =
        lists.iter().map(|(key, all)| (key, BTreeMap::from_iter(all.iter().map(|it| (it, true)))));
    assert_eq!(matches(&serde_json::to_string(&BTreeMap::from_iter(sets)).unwrap()), found);
}

/// The packets of a file server fit, come back, and are not mistaken for each other.
fn packets(data: &[u8]) {
    if let Ok(request) = serde_json::from_slice::<Request>(data) {
        assert!(request.encode().len() <= PACKET_BYTES_MAX);
        assert_eq!(serde_json::from_slice(&request.encode()).ok(), Some(request));
    }
    let again = |packet: Vec<u8>| (Progress::decode(&packet).ok(), Suspect::decode(&packet));
    if let Ok(progress) = Progress::decode(data) {
        assert_eq!(again(serde_json::to_vec(&progress).unwrap()), (Some(progress), None));
    }
    if let Some(suspect) = Suspect::decode(data) {
        assert_eq!(again(serde_json::to_vec(&suspect).unwrap()), (None, Some(suspect)));
    }
}

fn block_on(check: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(check);
}

/// A stream that gives a few bytes at a time, and discards what is written.
struct Trickle(io::Cursor<Vec<u8>>, usize);

impl Trickle {
    fn new(bytes: &[u8], step: u8) -> Self {
        Self(io::Cursor::new(bytes.to_vec()), usize::from(step) + 1)
    }
}

impl AsyncRead for Trickle {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let count = into.len().min(self.1);
        Poll::Ready(io::Read::read(&mut self.0, &mut into[..count]))
    }
}

impl AsyncWrite for Trickle {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Bytes. Short inputs reach both sides of it.
const LIMIT: usize = 40;
const REQUESTS: [&str; 3] = [
    "GET\n/a\n1\nhost:a\nconnection:upgrade, host, b\nupgrade:websocket\nb:1\nhedgerow-shard:2",
    "POST\nhttp://u@a:1/b?c\n1\ntransfer-encoding:chunked\ncontent-length:3\nte:a\nexpect:b",
    "PUT\n*\n0\nx-forwarded-for:a\nconnection:keep-alive,content-length\ncontent-length:3",
];
const PACKETS: [&str; 4] = [
    r#"{"next_change":[1,-2,3]}"#,
    r#"{"cut":{"epoch":1,"seq":2}}"#,
    r#"{"end":null,"ticket":1,"answered":1,"changes":2}"#,
    r#"{"suspect":[1,2],"refused":"no"}"#,
];
