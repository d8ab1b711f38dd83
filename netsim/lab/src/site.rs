//! A site: one LAN, its router, and the router's link to the switch.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use hedgerow_testkit::Namespace;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use crate::folder::Folder;
use crate::nat::{FIRST_HOST, HOSTS_MAX};
use crate::switch::{Switch, public_network, router_address};
use crate::{Host, Link, Nat, tun};

/// A LAN behind a router. A clone is the same site.
#[derive(Clone)]
pub struct Site(Arc<Parts>);

struct Parts {
    nat: Nat,
    port: u8,
    lan: [u8; 3],
    router: Namespace,
    carrier: Option<Namespace>,
    cables: AtomicU32,
    switch: Arc<Switch>,
    folder: Arc<Folder>,
}

impl Site {
    pub(crate) fn new(
        switch: Arc<Switch>,
        folder: Arc<Folder>,
        nat: Nat,
        link: Link,
    ) -> Result<Self> {
        let router = Namespace::network()?.processes()?;
        let carrier = (nat == Nat::Double).then(Namespace::network).transpose()?;
        let edge = carrier.as_ref().unwrap_or(&router);
        let port = switch.plug(edge.within(|| tun::open("wan"))?, link)?;
        edge.ip(&format!(
            "addr add {}/32 dev wan\nlink set wan up txqueuelen 10000\nroute add default dev wan",
            router_address(port)
        ))?;
        if let Some(carrier) = &carrier {
            let shared = [100, 64, port + 1];
            route(carrier, shared, Nat::PortChanging)?;
            add_veth_pair(carrier, &router, "wan", shared, FIRST_HOST)?;
        }
        let lan = if nat == Nat::Public { public_network(port) } else { [192, 168, port + 1] };
        route(&router, lan, nat)?;
        let cables = AtomicU32::new(0);
        Ok(Self(Arc::new(Parts { nat, port, lan, router, carrier, cables, switch, folder })))
    }

    /// Adds a host. Its name must be unique in the lab.
    pub fn host(&self, name: &str) -> Result<Host> {
        Host::new(self.clone(), name, self.0.folder.path().join(name))
    }

    /// The kind of the router.
    pub fn nat(&self) -> Nat {
        self.0.nat
    }

    /// A command that runs on the router, whose interfaces are `lan` and `wan`. It ends with the site.
    pub fn router_command(&self, program: impl AsRef<OsStr>) -> Command {
        self.0.router.command(program)
    }

    /// Changes the link for the packets from now on.
    pub fn set_link(&self, link: Link) {
        self.0.switch.set_link(self.0.port, link);
    }

    /// The routers forget all mappings and connections, as after a restart.
    pub fn forget_mappings(&self) -> Result<()> {
        self.0.router.nft(&self.0.nat.rules())?;
        let mut routers = self.0.carrier.iter().chain([&self.0.router]);
        routers.try_for_each(|router| router.within(flush_connections))
    }

    pub(crate) fn port(&self) -> u8 {
        self.0.port
    }

    /// Connects a host with a new interface `eth0`, and returns its address.
    pub(crate) fn connect(&self, host: &Namespace) -> Result<Ipv4Addr> {
        let cable = self.0.cables.fetch_add(1, Ordering::Relaxed);
        ensure!(cable < HOSTS_MAX.into(), "a site gives out at most {HOSTS_MAX} addresses");
        add_veth_pair(&self.0.router, host, "eth0", self.0.lan, FIRST_HOST + u8::try_from(cable)?)
    }
}

fn route(router: &Namespace, [a, b, c]: [u8; 3], nat: Nat) -> Result<()> {
    // A bridge without an address of its own changes its address when a cable is added.
    router.ip(&format!(
        "link add lan address 02:00:00:00:00:01 type bridge mcast_snooping 0
         addr add {a}.{b}.{c}.1/24 dev lan
         link set lan up"
    ))?;
    router.within(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
    router.nft(&nat.rules())
}

fn add_veth_pair(
    router: &Namespace,
    to: &Namespace,
    name: &str,
    [a, b, c]: [u8; 3],
    d: u8,
) -> Result<Ipv4Addr> {
    router.ip(&format!(
        "link add cable{d} type veth peer name {name} netns {}\nlink set cable{d} master lan up",
        to.id()
    ))?;
    to.ip(&format!(
        "addr add {a}.{b}.{c}.{d}/24 dev {name}\nlink set {name} up\nroute add default via {a}.{b}.{c}.1"
    ))?;
    Ok(Ipv4Addr::new(a, b, c, d))
}

/// Does what `conntrack --flush` does, in the network of this thread. Few computers have that program.
fn flush_connections() -> Result<()> {
    const CONNTRACK_DELETE: u16 = 0x0102;
    const REQUEST_WITH_ACK: u16 = 0x0005;
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(netlink::NETFILTER),
    )?;
    // Length, type and flags of the `nlmsghdr`. Its other fields and the `nfgenmsg` are zero.
    let request = [
        &20_u32.to_ne_bytes()[..],
        &CONNTRACK_DELETE.to_ne_bytes(),
        &REQUEST_WITH_ACK.to_ne_bytes(),
        &[0; 12],
    ];
    rustix::io::write(&socket, &request.concat())?;
    let mut answer = [0; 64];
    rustix::io::read(&socket, &mut answer)?;
    match i32::from_ne_bytes(answer[16..20].try_into()?) {
        0 => Ok(()),
        code => Err(std::io::Error::from_raw_os_error(-code)).context("cannot flush the NAT"),
    }
}
