//! One pair of NATs with plain libp2p in place of Hedgerow (`mesh/examples/plain-dcutr.rs`).

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::{Setup, TIMEOUT};
use crate::{Host, Lab, Nat, until};

/// Whether the two peers get a direct connection within `wait`.
pub(super) fn is_direct(
    setup: &Setup,
    program: &Path,
    (a, b): (Nat, Nat),
    wait: Duration,
) -> Result<bool> {
    let (lab, program) = (Lab::new()?, program.canonicalize()?);
    let host = |nat, role| lab.site(nat, setup.link())?.host(role);
    let hosts = [host(Nat::Public, "relay")?, host(a, "listen")?, host(b, "dial")?];
    let has_printed = |host: &Host, word| {
        fs::read_to_string(host.folder().join("out")).is_ok_and(|text| text.contains(word))
    };
    // DCUtR punches with the transport that the relay has seen, so both peers use the same one.
    let port = if [a, b].contains(&Nat::Tcp443) { "tcp/443" } else { "udp/4711/quic-v1" };
    let relay = format!("/ip4/{}/{port}", hosts[0].address());
    let mut children = Vec::new();
    for (host, word) in hosts.iter().zip(["ready", "ready", "relayed"]) {
        let out = File::create(host.folder().join("out"))?;
        children.push(host.command(&program).args([host.name(), &relay]).stdout(out).spawn()?);
        until(&format!("the plain peer `{}` is {word}", host.name()), TIMEOUT, || {
            has_printed(host, word)
        })?;
    }
    let is_direct = until("a direct connection", wait, || has_printed(&hosts[2], "direct")).is_ok();
    drop(hosts);
    children.iter_mut().try_for_each(|child| child.wait().map(drop))?;
    Ok(is_direct)
}
