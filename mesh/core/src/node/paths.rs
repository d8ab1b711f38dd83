//! The node's share of NAT traversal: it announces its reachability, and opens the links that the driver needs.

use core::time::Duration;

use super::{Node, Phase};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::io::PublishedView;
use crate::policy::paths::{self, PathEvent};
use crate::service::order::{Endpoint, Serving};
use crate::trust::record::NodeRecord;

/// How long a link is dialled after the driver has asked for it.
const WANTED_FOR: Duration = Duration::from_secs(15);

impl Node {
    pub(super) fn on_paths(&mut self, now: Time, update: PathEvent, out: &mut Effects) {
        let runs = self.phase == Phase::Running;
        match update {
            PathEvent::Own { reachability, link_cost } => {
                if self.me.set_reach(reachability, link_cost) && runs {
                    self.raise_incarnation(now, Incarnation(0), out);
                }
            }
            PathEvent::Wanted(peer) if peer != self.me.id() && self.members.is_welcome(&peer) => {
                self.links.want_until(peer, now + WANTED_FOR, now);
            }
            PathEvent::Replaced(peer) if runs && self.members.is_welcome(&peer) => {
                self.send_hello(peer, out);
            }
            PathEvent::Wanted(_) | PathEvent::Replaced(_) => {}
            PathEvent::InUse(peer) => self.links.keep_open(&peer, now),
            PathEvent::Changed => self.links.retry_now(now),
        }
    }

    /// The members that can relay, the best one first. Empty if all members are in one network.
    pub fn relays(&self) -> Vec<NodeId> {
        let voters = self.directory.newest().map(|newest| &newest.table.voters[..]);
        paths::relays(&self.members, voters.unwrap_or_default())
    }

    /// The records of the members to which this node has a link.
    pub fn linked(&self) -> impl Iterator<Item = &NodeRecord> {
        self.links.usable().filter_map(|peer| Some(&self.members.get(peer)?.record))
    }

    /// Every named port of every service that runs, published or not. `port` is 0.
    pub fn endpoints(&self) -> Vec<PublishedView> {
        let view = |serving: &Serving, endpoint: &Endpoint| PublishedView {
            service: serving.instance.to_string(),
            ordinal: serving.instance.ordinal,
            name: endpoint.name.to_string(),
            port: 0,
            target: self.target(serving, endpoint),
            addresses: Vec::new(),
            scope: self.open_scope(&serving.instance, &endpoint.name),
        };
        let rows = self.directory.newest().into_iter().flat_map(|newest| &newest.table.rows);
        rows.filter_map(|row| self.directory.serving(&row.instance()))
            .filter(|serving| serving.runs && self.members.is_up(&serving.node))
            .flat_map(|serving| serving.endpoints.iter().map(move |it| view(serving, it)))
            .collect()
    }
}
