//! Entries for the fuzz targets. They may change in any release.

use std::io;

use hedgerow_sys::beneath::Folder;

use crate::docker_api::filters::{Filters, NETWORK_KEYS};
use crate::pages;

/// Whether the filters of a request match a network. None: they are refused.
pub fn matches_network(filters: &str, name: &str, id: &str) -> Option<bool> {
    Some(Filters::read(filters, NETWORK_KEYS).ok()?.matches_network(name, id))
}

/// Converts the memory images of CRIU to the form that is replicated.
pub fn pack_pages(from: &Folder, to: &Folder) -> io::Result<()> {
    pages::pack(from, to, &[])
}

/// The reverse of [`pack_pages`].
pub fn unpack_pages(from: &Folder, to: &Folder) -> io::Result<()> {
    pages::unpack(from, to)
}
