//! What a node knows about the services in the networks of its own services.

use std::sync::Arc;

use super::io::Target;
use crate::base::id::NodeId;
use crate::service::networks::Member;
use crate::service::routing::Weighing;

/// An instance that has networks. All of this comes from signed orders, and from the placement table.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Neighbour {
    /// The instance: `web`, `web.1`, and so on.
    pub instance: String,
    /// The name of its service.
    pub service: String,
    /// Its number among the replicas or shards.
    pub ordinal: u16,
    /// The only board that may connect to other services on behalf of this instance.
    pub active: NodeId,
    /// Whether the other fields come from the order that the table names. If not, they resolve names, but allow no
    /// connection from this instance.
    pub is_current: bool,
    /// Whether an operator has stopped the instance.
    pub is_stopped: bool,
    /// Where the instance runs. None while another board takes over.
    pub target: Option<Target>,
    /// Its containers, or its process.
    pub members: Arc<[Member]>,
    /// For a process: the numbers under which neighbours reach its ports, each with the name of the port.
    pub process_ports: Option<Vec<(u16, String)>>,
    /// For a process: the names and ports to which it connects.
    pub uses: Vec<(String, u16)>,
    /// The source of its load-balancing weight.
    pub weighing: Weighing,
}

impl Neighbour {
    /// The networks in which the board `peer` may connect to this instance on behalf of `caller`, each with the calling
    /// and the called member. There are none unless `peer` is the active of `caller`.
    pub fn open_to<'a>(
        &'a self,
        peer: NodeId,
        caller: &'a Self,
    ) -> impl Iterator<Item = (&'a str, [&'a str; 2])> {
        let callers =
            caller.members.iter().filter(move |_| caller.active == peer && caller.is_current);
        let pairs = callers.flat_map(|from| self.members.iter().map(move |to| (from, to)));
        pairs.flat_map(|(from, to)| {
            from.shared(to).map(|network| (&**network, [&*from.name, &*to.name]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;

    fn neighbour(board: u8, members: &[(&str, &str)]) -> Neighbour {
        let member = |(name, network): &(&str, &str)| Member {
            name: (*name).to_owned(),
            networks: [((*network).to_owned(), Vec::new())].into(),
        };
        Neighbour {
            instance: String::new(),
            service: String::new(),
            ordinal: 0,
            active: PublicKey([board; 32]),
            is_current: true,
            is_stopped: false,
            target: None,
            members: members.iter().map(member).collect(),
            process_ports: None,
            uses: Vec::new(),
            weighing: Weighing::default(),
        }
    }

    #[test]
    fn only_the_active_of_a_neighbour_reaches_the_members_of_their_common_network() {
        let shop = neighbour(1, &[("app", "front"), ("db", "back")]);
        let proxy = neighbour(2, &[("proxy", "front"), ("helper", "other")]);
        assert_eq!(
            Vec::from_iter(shop.open_to(proxy.active, &proxy)),
            [("front", ["proxy", "app"])]
        );
        assert_eq!(shop.open_to(PublicKey([3; 32]), &proxy).count(), 0);
        assert_eq!(
            shop.open_to(proxy.active, &Neighbour { is_current: false, ..proxy }).count(),
            0
        );
    }
}
