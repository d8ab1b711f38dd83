//! `NAME.local`: the board that runs a service answers for its name on the LAN, by mDNS. Only services with a published
//! port have a name, since a name without a known port leads nowhere. Of several instances, the first one has the name.

use std::collections::BTreeMap;
use std::net::IpAddr;

use mdns_sd::{IfKind, ServiceDaemon, ServiceInfo};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::publish::Places;

/// How long clients may cache an answer, seconds. The time is short because a dead board cannot withdraw its answers.
const TTL_SECONDS: u32 = 10;

/// Answers for the names of services until it is dropped.
#[derive(Debug)]
pub struct Names(JoinHandle<()>);

impl Drop for Names {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Begins to answer. `hosts` are the addresses on which this board listens for other boards.
pub fn start(hosts: Vec<IpAddr>, mut places: watch::Receiver<Places>) -> Names {
    Names(tokio::spawn(async move {
        let mut speaker = None;
        loop {
            let mut here: BTreeMap<String, Named> = BTreeMap::new();
            for place in places.borrow_and_update().iter() {
                if place.ordinal == 0 && place.target.as_ref().is_some_and(|target| target.is_here)
                {
                    let named = Named { port_name: place.name.clone(), port: place.port };
                    here.entry(place.service.clone()).or_insert(named);
                }
            }
            if !here.is_empty() && speaker.is_none() {
                speaker = Speaker::new(&hosts)
                    .inspect_err(|error| {
                        tracing::warn!(%error, "services have no names on the LAN: mDNS does not start");
                    })
                    .ok();
            }
            if let Some(speaker) = &mut speaker {
                speaker.say(here);
            }
            if places.changed().await.is_err() {
                return;
            }
        }
    }))
}

/// What a name leads to.
#[derive(Clone, PartialEq, Eq)]
struct Named {
    port_name: String,
    port: u16,
}

struct Speaker {
    daemon: ServiceDaemon,
    interfaces: Vec<IfKind>,
    /// What was said, and under which full name.
    said: BTreeMap<String, (Named, String)>,
}

impl Speaker {
    fn new(hosts: &[IpAddr]) -> Result<Self, mdns_sd::Error> {
        let daemon = ServiceDaemon::new()?;
        daemon.disable_interface(vec![IfKind::LoopbackV4, IfKind::LoopbackV6])?;
        let interfaces = match hosts.iter().any(IpAddr::is_unspecified) {
            true => vec![IfKind::All],
            false => hosts.iter().copied().map(IfKind::Addr).collect(),
        };
        Ok(Self { daemon, interfaces, said: BTreeMap::new() })
    }

    /// Answers for exactly these services from now on.
    fn say(&mut self, here: BTreeMap<String, Named>) {
        self.said.retain(|service, (named, full_name)| {
            let stays = here.get(service) == Some(named);
            if !stays && let Err(error) = self.daemon.unregister(full_name) {
                tracing::warn!(%error, service, "the name of this service stays on the LAN for some seconds");
            }
            stays
        });
        for (service, named) in here {
            if self.said.contains_key(&service) {
                continue;
            }
            match self.register(&service, &named) {
                Ok(full_name) => drop(self.said.insert(service, (named, full_name))),
                Err(error) => {
                    tracing::warn!(%error, service, "this service has no name on the LAN")
                }
            }
        }
    }

    fn register(&self, service: &str, named: &Named) -> Result<String, mdns_sd::Error> {
        // Browsers list `_http`. Other services are found by their own type.
        let kind = if named.port_name == "http" { "_http" } else { "_hedgerow" };
        let host = format!("{}.local.", service.replace(['_', '.'], "-"));
        let kind = format!("{kind}._tcp.local.");
        let info = ServiceInfo::new(&kind, service, &host, "", named.port, None)?;
        let mut info = info.enable_addr_auto();
        info.set_interfaces(self.interfaces.clone());
        info.set_host_ttl(TTL_SECONDS)?;
        info.set_other_ttl(TTL_SECONDS)?;
        // Only the board with the lease announces this name, so boards cannot conflict. A probe for other machines with the same
        // name would delay each takeover by most of a second.
        info.set_requires_probe(false);
        let full_name = info.get_fullname().to_owned();
        self.daemon.register(info)?;
        Ok(full_name)
    }
}

impl Drop for Speaker {
    fn drop(&mut self) {
        self.say(BTreeMap::new());
        // An error means that its thread has ended already.
        let _ = self.daemon.shutdown();
    }
}
