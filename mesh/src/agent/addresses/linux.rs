//! Reads and ranks the interfaces through netlink.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use hedgerow_core::service::containers::is_inside;
use hedgerow_sys::addresses::{ip_of, is_floating};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage};
use tokio::sync::Notify;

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

    /// Notifies `changed` whenever an interface gains or loses its link. A takeover is faster than the next regular look.
    pub(in crate::agent) async fn watch_links(changed: Arc<Notify>) {
        let subscribed = rtnetlink::new_multicast_connection(&[MulticastGroup::Link]);
        let Ok((connection, _handle, events)) = subscribed else { return };
        let notify = events.for_each(|_| async { changed.notify_one() });
        tokio::select! {
            () = connection => {}
            () = notify => {}
        }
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
    let lacks_carrier = lacks_carrier(&links);
    Ok(Interfaces { known: known.collect(), networks: networks.collect(), lacks_carrier })
}

/// In a container, the cards are virtual: those that belong to no bridge and to no service.
fn lacks_carrier(links: &[LinkMessage]) -> bool {
    let is_physical = |link: &LinkMessage| {
        info_kind(link).is_none() && !link.header.flags.contains(LinkFlags::Loopback)
    };
    let is_virtual_card = |link: &LinkMessage| {
        let is_inner = link.attributes.iter().any(|attribute| match attribute {
            LinkAttribute::Controller(_) => true,
            LinkAttribute::IfName(name) => name.starts_with("hedge-"),
            _ => false,
        });
        let kind = info_kind(link);
        matches!(kind, Some(InfoKind::Veth | InfoKind::MacVlan | InfoKind::IpVlan)) && !is_inner
    };

    // A kernel may have devices for tunnels that are never up.
    let has_physical =
        links.iter().any(|it| is_physical(it) && it.header.flags.contains(LinkFlags::Up));
    let is_card = |link: &&LinkMessage| is_physical(link) || !has_physical && is_virtual_card(link);
    let mut cards = links.iter().filter(is_card).peekable();
    cards.peek().is_some() && cards.all(|card| !card.header.flags.contains(LinkFlags::LowerUp))
}

/// The kind of a virtual interface.
fn info_kind(link: &LinkMessage) -> Option<&InfoKind> {
    let infos = link.attributes.iter().filter_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    infos.flatten().find_map(|info| match info {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    })
}

fn kind_of(link: &LinkMessage) -> Usefulness {
    match info_kind(link) {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn link(name: &str, kind: Option<InfoKind>, has_carrier: bool) -> LinkMessage {
        let mut link = LinkMessage::default();
        link.header.flags = LinkFlags::Up;
        link.header.flags.set(LinkFlags::LowerUp, has_carrier);
        link.attributes.push(LinkAttribute::IfName(name.to_owned()));
        link.attributes.extend(kind.map(|it| LinkAttribute::LinkInfo(vec![LinkInfo::Kind(it)])));
        link
    }

    #[test]
    fn the_interface_of_a_container_is_no_link_of_the_board() {
        let veth = |name, has_carrier| link(name, Some(InfoKind::Veth), has_carrier);
        assert!(lacks_carrier(&[link("eth0", None, false), veth("veth3f", true)]));
        assert!(lacks_carrier(&[veth("eth0", false), veth("hedge-r2", true)]));

        assert!(!lacks_carrier(&[link("eth0", None, false), link("wlan0", None, true)]));
        assert!(!lacks_carrier(&[veth("hedge-r2", false)]));
    }
}
