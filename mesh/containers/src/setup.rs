//! Makes the files of each container, and describes it for runc.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use super::bundle::{self, Environment};
use super::cgroup::Parent;
use super::error::{InContainer, SetupError};
use super::memory::Memory;
use super::network::{Namespace, Router};
use super::plan::{Plan, Planned};
use super::runc::Runc;
use super::volumes::Volumes;
use super::{mounts, names, root};

/// The parts that all containers of a service share.
pub(super) struct Setup<'a> {
    pub(super) service: &'a Path,
    pub(super) plan: &'a Plan,
    pub(super) router: &'a Router,
    pub(super) cgroup: Parent,
    pub(super) memory: Option<&'a Memory>,
}

impl Setup<'_> {
    /// Prepares all containers but the `kept` ones, which run.
    pub(super) fn all_but(&self, kept: &BTreeSet<String>) -> Result<(), InContainer<SetupError>> {
        let mut due = self.plan.containers.iter().filter(|it| !kept.contains(&it.container.name));
        due.try_for_each(|planned| {
            let name = planned.container.name.clone();
            self.prepare_one(planned).map_err(|source| InContainer { name, source })
        })
    }

    fn prepare_one(&self, planned: &Planned) -> Result<(), SetupError> {
        let (service, plan, container) = (self.service, self.plan, &planned.container);
        let runc = Runc::new(service, &container.name);
        let is_replicated = plan.memory || plan.disk;
        let layer = if is_replicated { root::Layer::Replicated } else { root::Layer::Local };
        root::mount(service, &runc.bundle, planned, layer)?;
        Volumes::of(service)?.create_missing(plan, planned)?;
        if plan.memory && !container.options().propagation.is_empty() {
            eprintln!(
                "hedgerow: container {} gets no later mounts, because its memory is kept",
                container.name
            );
        }
        mounts::connect_volumes(service, plan, planned)?;
        let root = root::path(&runc.bundle);
        let mounts = mounts::prepare(service, plan, planned, &root)?.all;
        let write = |name: &str, text: String| {
            let path = runc.bundle.join(name);
            fs::write(&path, text).map(|()| path)
        };
        let criu = self.memory.map(|memory| memory.settings(&runc)).transpose();
        let environment = Environment {
            criu: criu?,
            // runc refuses a root with a link in its path, and the data folder may be one.
            root: &root::path(&fs::canonicalize(&runc.bundle)?),
            mounts: &mounts,
            network: self.router.namespace_of(&container.name).map(Namespace::path),
            names: [
                write("hosts", names::hosts(plan, container, &self.router.layout))?,
                write("resolv.conf", names::resolvers(plan, container))?,
            ],
            cgroup: &self.cgroup,
        };
        let config = bundle::describe(planned, &environment)?;
        write(bundle::CONFIG, serde_json::to_string(&config).map_err(io::Error::from)?)?;
        Ok(())
    }
}
