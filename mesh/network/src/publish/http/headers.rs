//! The changes that a proxy makes to the headers that it forwards ([RFC 9110, section
//! 7.6](https://www.rfc-editor.org/rfc/rfc9110#section-7.6)).

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, Entry, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::{Method, Uri, Version};

use super::request::Refusal;

pub(super) const SHARD: HeaderName = HeaderName::from_static("hedgerow-shard");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// Headers that apply to one connection only. hyper needs `Transfer-Encoding` to frame the body again, and answers
/// `Expect` itself.
static HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    UPGRADE,
    EXPECT,
];

/// What a request asks of the balancer.
pub(super) struct RequestOptions {
    pub(super) shard: Option<u16>,
    pub(super) is_upgrade: bool,
}

/// Rewrites the head of a client's request before it is forwarded to an instance. `address` is that of the client.
pub(super) fn rewrite_request(
    head: &mut Parts,
    address: &HeaderValue,
    default_host: impl FnOnce() -> String,
) -> Result<RequestOptions, Refusal> {
    if head.method == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    // An instance might frame any other list of codings differently than the balancer (RFC 9112, section 6.1).
    let codings = head.headers.get_all(TRANSFER_ENCODING).iter().flat_map(tokens);
    if codings
        .enumerate()
        .any(|(index, coding)| index > 0 || !coding.eq_ignore_ascii_case(b"chunked"))
    {
        return Err(Refusal::Coding);
    }
    normalize_host(head, default_host)?;
    let headers = &mut head.headers;
    let shard = headers.get(SHARD).map(|it| it.to_str().ok()?.parse().ok());
    let shard = shard.map(|it| it.ok_or(Refusal::BadShard)).transpose()?;
    // After an upgrade to HTTP/2, further requests would pass uncounted and with any `X-Forwarded-For`.
    let upgrade = remove_hop_by_hop(headers).filter(|it| {
        head.version == Version::HTTP_11 && !tokens(it).any(|it| it.eq_ignore_ascii_case(b"h2c"))
    });
    let is_upgrade = upgrade.is_some();
    set_upgrade(headers, upgrade);
    match headers.entry(FORWARDED_FOR) {
        Entry::Vacant(entry) => drop(entry.insert(address.clone())),
        Entry::Occupied(mut entry) => {
            let all = entry.iter().chain([address]).map(HeaderValue::as_bytes);
            let all = HeaderValue::from_bytes(&Vec::from_iter(all).join(&b", "[..]));
            entry.insert(all.unwrap_or_else(|_| address.clone()));
        }
    }
    // A proxy in front of this port may have terminated TLS.
    headers.entry(FORWARDED_PROTO).or_insert(const { HeaderValue::from_static("http") });
    head.version = Version::HTTP_11;
    Ok(RequestOptions { shard, is_upgrade })
}

/// Rewrites the headers of an instance's response before it is forwarded to the client.
pub(super) fn rewrite_response(headers: &mut HeaderMap, shard: &HeaderValue, is_upgrade: bool) {
    let upgrade = remove_hop_by_hop(headers);
    set_upgrade(headers, upgrade.filter(|_| is_upgrade));
    headers.insert(SHARD, shard.clone());
}

/// Removes the trailers that an instance could mistake for headers of the balancer.
pub(super) fn rewrite_trailers(trailers: &mut HeaderMap) {
    for name in [FORWARDED_FOR, FORWARDED_PROTO, SHARD] {
        trailers.remove(name);
    }
}

/// Ensures that there is exactly one `Host` header, and no host in the request target (RFC 9112, section 3.2).
fn normalize_host(head: &mut Parts, default: impl FnOnce() -> String) -> Result<(), Refusal> {
    let host = match (head.uri.authority(), head.headers.get_all(HOST).iter().count()) {
        (None, 1) => return Ok(()),
        (None, 0) if head.version == Version::HTTP_10 => default(),
        (Some(authority), 0 | 1) => {
            let host = authority.as_str().rsplit('@').next().unwrap_or_default().to_owned();
            head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
            host
        }
        _ => return Err(Refusal::BadHost),
    };
    head.headers.insert(HOST, host.try_into().map_err(|_| Refusal::BadHost)?);
    Ok(())
}

/// Returns the value of `Upgrade`, if `Connection` names it.
fn remove_hop_by_hop(headers: &mut HeaderMap) -> Option<HeaderValue> {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let (mut upgrade, mut named) = (None, Vec::new());
    for token in headers.get_all(CONNECTION).iter().flat_map(tokens) {
        if token.eq_ignore_ascii_case(b"upgrade") {
            upgrade = headers.get(UPGRADE).cloned();
        } else if !token.eq_ignore_ascii_case(b"keep-alive") {
            // A message must keep its framing headers and its host.
            let is_needed =
                |it: &HeaderName| [HOST, CONTENT_LENGTH, TRANSFER_ENCODING].contains(it);
            let name = HeaderName::from_bytes(token).ok();
            named.extend(name.filter(|it| headers.contains_key(it) && !is_needed(it)));
        }
    }
    for name in named {
        headers.remove(name);
    }
    // Most messages have at most one of these headers, and comparing is cheaper than hashing.
    while let Some(name) = headers.keys().find_map(|name| HOP_BY_HOP.iter().find(|it| *it == name))
    {
        headers.remove(name);
    }
    upgrade
}

fn set_upgrade(headers: &mut HeaderMap, upgrade: Option<HeaderValue>) {
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

fn tokens(list: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    list.as_bytes().split(|it| *it == b',').map(<[u8]>::trim_ascii)
}
