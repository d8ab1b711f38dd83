//! Reads the interfaces of macOS, and ranks them by their names.

use hedgerow_core::service::containers::is_inside;
use if_addrs::{IfAddr, Interface};

use super::{Interfaces, Usefulness};

impl Interfaces {
    /// Asks the kernel. The result is empty if the kernel refuses.
    #[expect(clippy::unused_async, reason = "Linux waits for the answer")]
    pub(in crate::agent) async fn read() -> Self {
        let all = if_addrs::get_if_addrs().unwrap_or_default();
        let networks = all.iter().map(|it| match &it.addr {
            IfAddr::V4(address) => (it.ip(), address.prefixlen),
            IfAddr::V6(address) => (it.ip(), address.prefixlen),
        });
        let known = all.iter().map(|it| (it.ip(), kind_of(it)));
        Self { known: known.collect(), networks: networks.collect(), lacks_carrier: false }
    }

    /// A Mac runs no services, so it needs no such events.
    pub(in crate::agent) async fn watch_links(_changed: std::sync::Arc<tokio::sync::Notify>) {
        std::future::pending().await
    }
}

fn kind_of(interface: &Interface) -> Usefulness {
    match interface.name.trim_end_matches(char::is_numeric) {
        _ if is_inside(&interface.ip()) => Usefulness::None,
        "en" => Usefulness::Card,
        "bridge" | "vmnet" => Usefulness::Inside,
        _ => Usefulness::Virtual,
    }
}
