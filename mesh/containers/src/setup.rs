//! Makes the files and the network of each container, and describes it for runc.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use super::bundle::{self, Surroundings};
use super::cgroup::Parent;
use super::error::{InContainer, SetupError};
use super::memory::Memory;
use super::network::Network;
use super::plan::{Plan, Planned};
use super::runc::Runc;
use super::volumes::Volumes;
use super::{mounts, names, root};

/// The parts that all containers of a service share.
pub(super) struct Setup<'a> {
    pub(super) service: &'a Path,
    pub(super) plan: &'a Plan,
    /// The address of each container, in the order of the plan.
    pub(super) ips: &'a [Ipv4Addr],
    pub(super) cgroup: Parent,
    pub(super) memory: Option<&'a Memory>,
}

impl Setup<'_> {
    /// Prepares all containers. Their networks must be kept for as long as a container may be started.
    pub(super) fn all(&self) -> Result<Vec<Option<Network>>, InContainer<SetupError>> {
        let one = |(planned, ip): (&Planned, &Ipv4Addr)| {
            let name = planned.container.name.clone();
            self.one(planned, *ip).map_err(|source| InContainer { name, source })
        };
        self.plan.containers.iter().zip(self.ips).map(one).collect()
    }

    fn one(&self, planned: &Planned, ip: Ipv4Addr) -> Result<Option<Network>, SetupError> {
        let (service, plan, container) = (self.service, self.plan, &planned.container);
        let runc = Runc::new(service, &container.name);
        root::mount(service, &runc.bundle, planned, plan.memory || plan.disk)?;
        Volumes::of(service)?.begin(plan, planned)?;
        if plan.memory && !container.options().propagation.is_empty() {
            eprintln!(
                "hedgerow: container {} gets no later mounts, because its memory is kept",
                container.name
            );
        }
        mounts::connect_volumes(service, plan, planned)?;
        let root = root::path(&runc.bundle);
        let mounts = mounts::prepare(service, plan, planned, &root)?.all;
        let network = match container.host_network {
            true => None,
            false => Some(Network::new(ip)?),
        };
        let write = |name: &str, text: String| {
            let path = runc.bundle.join(name);
            fs::write(&path, text).map(|()| path)
        };
        let criu = self.memory.map(|memory| memory.settings(&runc)).transpose();
        let given = Surroundings {
            criu: criu?,
            root: &root,
            mounts: &mounts,
            network: network.as_ref().map(Network::path),
            names: [
                write("hosts", names::hosts(plan, planned, self.ips))?,
                write("resolv.conf", names::resolvers(container))?,
            ],
            cgroup: &self.cgroup,
        };
        write("config.json", bundle::describe(planned, &given)?.to_string())?;
        Ok(network)
    }
}
