//! Tests that need mount namespaces, docker-registry, skopeo, umoci, busybox or openssl.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../common/mod.rs"]
mod common;
mod full_disk;
mod layers;
mod registry;
mod umoci;
