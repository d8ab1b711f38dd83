//! The services that share a network with those of this board.

use super::Node;
use crate::interface::neighbours::Neighbour;
use crate::service::networks::are_neighbours;
use crate::state::table::Row;

impl Node {
    /// The instances with networks whose active is this board, and all instances that share a network with them.
    pub fn neighbours(&self) -> Vec<Neighbour> {
        let rows = || self.directory.rows().iter();
        let own = rows().filter(|row| row.active == self.me.id());
        let own: Vec<_> = own.filter_map(|row| self.specs.members(&row.spec)).collect();
        let shares_network =
            |it: &Neighbour| own.iter().any(|own| are_neighbours(own, &it.members));
        rows()
            .filter(|_| !own.is_empty())
            .filter_map(|row| self.neighbour(row))
            .filter(shares_network)
            .collect()
    }

    fn neighbour(&self, row: &Row) -> Option<Neighbour> {
        let instance = row.instance();
        // Until a new order has arrived, the names come from the previous order. Only the report of the active
        // identifies that order.
        let last = self.directory.serving(&instance).map(|serving| serving.spec);
        let hash = Some(row.spec).filter(|hash| self.specs.get(hash).is_some()).or(last)?;
        let (members, spec) = (self.specs.members(&hash)?.clone(), self.specs.get(&hash)?);
        if spec.name != row.service {
            return None;
        }
        let own = spec.ports.iter().map(|port| (port.port, port.name.to_string()));
        let published = spec.later.publish.iter().map(|it| (it.port, it.name.to_string()));
        let is_process = spec.later.containers.is_empty();
        Some(Neighbour {
            service: row.service.to_string(),
            ordinal: row.ordinal,
            active: row.active,
            is_current: hash == row.spec,
            is_stopped: row.retiring,
            target: self.running(&instance).map(|serving| self.target_at(serving, String::new())),
            instance: instance.to_string(),
            members,
            weighing: self.weighing(&instance),
            process_ports: is_process.then(|| own.chain(published).filter(|it| it.0 > 0).collect()),
            uses: spec
                .later
                .access
                .uses
                .iter()
                .map(|(name, port)| (name.to_string(), *port))
                .collect(),
        })
    }
}
