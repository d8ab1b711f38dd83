//! The files of the dashboard. `build.rs` embeds all of the folder `dashboard`.

use std::io::Read as _;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use flate2::Compression;
use flate2::read::GzEncoder;

use crate::base::context::Context;

/// The name, the media type and the content of each file.
static FILES: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));
const INDEX: &str = "index.html";

struct Asset {
    media: &'static str,
    plain: &'static [u8],
    /// A weak ETag, because the plain and the gzip encoding share it.
    etag: String,
    /// The gzip encoding, created at the first request.
    packed: OnceLock<Option<Bytes>>,
}

/// Whether a route is that of a file.
pub(super) fn has(route: &str) -> bool {
    route == "/" || FILES.iter().any(|(name, ..)| route.strip_prefix('/') == Some(name))
}

pub(super) fn routes() -> Router<Context> {
    FILES.iter().fold(Router::new(), |router, &(name, media, plain)| {
        let etag = format!("W/\"{}\"", &blake3::hash(plain).to_hex()[..16]);
        let asset = Arc::new(Asset { media, plain, etag, packed: OnceLock::new() });
        let serve = get(move |headers: HeaderMap| std::future::ready(asset.answer(&headers)));
        let router = if name == INDEX { router.route("/", serve.clone()) } else { router };
        router.route(&format!("/{name}"), serve)
    })
}

impl Asset {
    fn answer(&self, request: &HeaderMap) -> Response {
        // The browser asks each time, so it gets the page of an update at once.
        let headers = [
            (header::CONTENT_TYPE, self.media),
            (header::ETAG, &self.etag),
            (header::CACHE_CONTROL, "no-cache"),
            (header::VARY, "accept-encoding"),
        ];
        if items(request, header::IF_NONE_MATCH).any(|it| it == self.etag) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        let takes_gzip =
            items(request, header::ACCEPT_ENCODING).any(|it| match it.split_once(';') {
                Some((coding, weight)) => {
                    coding == "gzip" && weight.contains(|it| ('1'..='9').contains(&it))
                }
                None => it == "gzip",
            });
        match takes_gzip.then(|| self.packed()).flatten() {
            Some(packed) => (headers, [(header::CONTENT_ENCODING, "gzip")], packed).into_response(),
            None => (headers, self.plain).into_response(),
        }
    }

    fn packed(&self) -> Option<Bytes> {
        let pack = || {
            let mut packed = Vec::new();
            GzEncoder::new(self.plain, Compression::best()).read_to_end(&mut packed).ok()?;
            Some(packed.into())
        };
        self.packed.get_or_init(pack).clone()
    }
}

fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|it| it.split(',')).map(str::trim)
}
