//! Reads and ranks the interfaces through netlink.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use hedgerow_core::service::containers::is_inside;
use hedgerow_sys::addresses::{ip_of, is_floating};
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage};

use super::{Interfaces, Usefulness};

impl Interfaces {
    /// Asks the kernel. The result is empty if the kernel refuses.
    pub(in crate::agent) async fn read() -> Self {
        let result = match rtnetlink::new_connection() {
            Ok((connection, handle, _)) => tokio::select! {
                asked = query_kernel(&handle) => asked,
                () = connection => Err(rtnetlink::Error::RequestFailed),
            },
            Err(error) => {
                tracing::debug!(%error, "cannot ask the system about its network interfaces");
                return Self::default();
            }
        };
        result.unwrap_or_else(|error| {
            tracing::debug!(%error, "the system does not report its network interfaces");
            Self::default()
        })
    }
}

async fn query_kernel(handle: &rtnetlink::Handle) -> Result<Interfaces, rtnetlink::Error> {
    let links: Vec<LinkMessage> = handle.link().get().execute().try_collect().await?;
    let routes = handle.route().get(RouteMessage::default()).execute();
    let routes: Vec<RouteMessage> = routes.try_collect().await?;
    let addresses: Vec<AddressMessage> = handle.address().get().execute().try_collect().await?;
    let mut interfaces: BTreeMap<u32, Usefulness> =
        links.iter().map(|link| (link.header.index, kind_of(link))).collect();
    for (index, metric) in routes.iter().flat_map(default_routes) {
        let rank = Usefulness::DefaultRoute { metric };
        interfaces.entry(index).and_modify(|known| *known = rank.min(*known)).or_insert(rank);
    }
    let known = addresses.iter().filter_map(|address| {
        let interface = *interfaces.get(&address.header.index)?;
        let ip = ip_of(address)?;
        if is_floating(address) || is_inside(&ip) {
            return Some((ip, Usefulness::None));
        }
        // IPv4 has the same flag for a second address in one network.
        let temporary = AddressHeaderFlags::Secondary | AddressHeaderFlags::Deprecated;
        let is_temporary = ip.is_ipv6() && address.header.flags.intersects(temporary);
        Some((ip, if is_temporary { interface.max(Usefulness::Temporary) } else { interface }))
    });
    let networks = addresses.iter().filter_map(|it| Some((ip_of(it)?, it.header.prefix_len)));
    Ok(Interfaces { known: known.collect(), networks: networks.collect() })
}

fn kind_of(link: &LinkMessage) -> Usefulness {
    let infos = link.attributes.iter().filter_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let kind = infos.flatten().find_map(|info| match info {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    });
    match kind {
        None => Usefulness::Card,
        Some(InfoKind::Bridge | InfoKind::Veth | InfoKind::Dummy | InfoKind::Vxlan) => {
            Usefulness::Inside
        }
        Some(_) => Usefulness::Virtual,
    }
}

/// The interfaces of a default route, with its metric. Empty for other routes.
fn default_routes(route: &RouteMessage) -> Vec<(u32, u32)> {
    let header = &route.header;
    if header.destination_prefix_length != 0 || header.table != RouteHeader::RT_TABLE_MAIN {
        return Vec::new();
    }
    let metric = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Priority(metric) => Some(*metric),
        _ => None,
    });
    let hops = route.attributes.iter().flat_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => vec![*index],
        RouteAttribute::MultiPath(hops) => hops.iter().map(|hop| hop.interface_index).collect(),
        _ => Vec::new(),
    });
    hops.map(|index| (index, metric.unwrap_or(0))).collect()
}
