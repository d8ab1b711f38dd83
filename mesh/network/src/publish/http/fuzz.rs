//! Entries for the fuzz targets. They may change in any release.

use hyper::header::HeaderValue;
use hyper::http::request::Parts;

/// Rewrites the request of the client at `address`. Returns whether it is an upgrade. None: it is refused.
pub fn rewrite_request(head: &mut Parts, address: &HeaderValue) -> Option<bool> {
    Some(super::headers::rewrite_request(head, address, || "board".into()).ok()?.is_upgrade)
}
