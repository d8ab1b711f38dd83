//! The settings to start a board in this process.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
#[cfg(feature = "net")]
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::promises::Preset;
use hedgerow_core::interface::config::MembershipTiming;
use hedgerow_core::trust::record::{Class, Name};
use hedgerow_core::trust::ticket::Ticket;
use hedgerow_core::words::Terms;
use hedgerow_network::swarm::NatSettings;
use hedgerow_sys::files::write_durably;
use tokio::time::sleep;

use super::founding::{OperatorKey, found};
use super::{Mesh, MeshError, required_name};
use crate::agent::remote::Access;
use crate::agent::services::Options;
#[cfg(feature = "net")]
use crate::agent::services::Policies;
use crate::agent::{Node, Settings};
use crate::board::facts::Hardware;
use crate::board::home::Home;
#[cfg(feature = "net")]
use crate::runtime::hosts::{Hosts, Overrun};
#[cfg(feature = "net")]
use crate::updates::{application::Application, launcher};

/// The time between two checks whether the last node in this process has released its folder.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long the port of the last start may take to become free.
const PORT_WAIT: Duration = Duration::from_secs(1);
/// The file in the data folder with the port that this board listens on by default.
const PORT_FILE: &str = "port";

/// Starts a [`Mesh`]; made by [`Mesh::builder`]. `name` and `data_dir` are always required, and `ticket` or
/// `found` only at the first start.
#[derive(Debug, Default)]
#[must_use = "nothing happens before start()"]
pub struct Builder {
    pub(super) name: String,
    data_dir: Option<PathBuf>,
    ticket: Option<Ticket>,
    found: Option<String>,
    pub(super) operator: Option<OperatorKey>,
    listen: Vec<String>,
    announce: Vec<String>,
    mdns: bool,
    nat: NatSettings,
    labels: Vec<(String, String)>,
    preset: Option<Preset>,
    hardware: Hardware,
    remote: Option<Access>,
    shim: PathBuf,
    #[cfg(feature = "net")]
    may_overrun: bool,
    #[cfg(feature = "net")]
    pub(super) policies: Policies,
    #[cfg(feature = "net")]
    pub(super) updates: Option<Arc<Application>>,
    wait_for_folder: Duration,
}

/// How long leases last. After about that time without contact, another board takes over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeasePreset {
    /// Leases of 1.5 s and a kill bound of 0.2 s: for wired LANs and boards that never stall for 0.5 s.
    Lan,
    /// Leases of 3 s and a kill bound of 0.3 s: for boards on SD cards.
    Sd,
    /// Leases of 5 s and a kill bound of 0.5 s: for everything else. The default.
    Wan,
}

impl Builder {
    /// The name of this board, 1 to 63 bytes.
    pub fn name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// The folder with the key, the journal and the service states of this board. It is created if it does
    /// not exist, readable only by this user. Only one node may use it. A board that loses its folder must
    /// join again as a new board.
    pub fn data_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(folder.into());
        self
    }

    /// The ticket to join a mesh, from `hedgerow ticket new` or [`Mesh::invite`]. Only the first start needs the ticket; a
    /// member ignores it. A board that has left the mesh, or that was refused, needs a new ticket. A ticket for another mesh
    /// is an error. A ticket of [`Mesh::invite_operator`] gives an operator's key to any board, also to a member.
    pub fn ticket(mut self, ticket: Ticket) -> Self {
        self.ticket = Some(ticket);
        self
    }

    /// Founds a mesh with that name, as `hedgerow init` does: creates the root key and the operator's key in
    /// the data folder. Does nothing if this folder has founded a mesh already, whatever the name. It is an error if the
    /// board has joined another board's mesh.
    pub fn found(mut self, mesh_name: &str) -> Self {
        self.found = Some(mesh_name.to_owned());
        self
    }

    /// The key to give orders with, if it is not in the data folder. It is there on the board that created the mesh, and on
    /// one that joined with an operator's ticket. A board without it can only host services that another board has
    /// declared.
    pub fn operator_key(mut self, key: OperatorKey) -> Self {
        self.operator = Some(key);
        self
    }

    /// The remote commands that this board accepts from operators. The default is [`Access::Read`]: status and logs.
    pub fn remote(mut self, access: Access) -> Self {
        self.remote = Some(access);
        self
    }

    /// A multiaddr to listen on. Call it again for more. The default is a free port on every interface, over
    /// QUIC and TCP. The board keeps this port, so that others find it when a whole site is switched on again.
    pub fn listen(mut self, address: &str) -> Self {
        self.listen.push(address.to_owned());
        self
    }

    /// A multiaddr that other boards use instead of the listening addresses. It may have a DNS name, as
    /// `/dns/home.example.org/tcp/4711` has. Call it again for more.
    pub fn announce(mut self, address: &str) -> Self {
        self.announce.push(address.to_owned());
        self
    }

    /// Uses mDNS on the LAN: to find boards of the same mesh, and to announce `NAME.local` for services with a published
    /// port. The default is `false`.
    pub fn mdns(mut self, on: bool) -> Self {
        self.mdns = on;
        self
    }

    /// Asks the router for a forwarded port by UPnP, if members in other networks cannot connect. The default is `false`.
    #[cfg(feature = "net")]
    pub fn upnp(mut self, on: bool) -> Self {
        self.nat.upnp = on;
        self
    }

    /// Says that each byte of this board costs money. The mesh then prefers other boards for all work.
    pub fn metered(mut self, on: bool) -> Self {
        self.nat.metered = on;
        self
    }

    /// Limits the states and images that this board sends and receives through relays. The default, 0, is no limit.
    pub fn relay_limit(mut self, bytes_per_second: u64) -> Self {
        self.nat.relay_limit = std::num::NonZeroU64::new(bytes_per_second);
        self
    }

    /// A label for [`ServiceBuilder::only_where`](super::ServiceBuilder::only_where). A board has at most 8
    /// labels of at most 63 bytes each; the rest is ignored.
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.labels.push((key.to_owned(), value.to_owned()));
        self
    }

    /// How long leases last. Boards of one mesh may use different presets.
    pub fn leases(mut self, preset: LeasePreset) -> Self {
        self.preset = Some(match preset {
            LeasePreset::Lan => Preset::LAN,
            LeasePreset::Sd => Preset::SD,
            LeasePreset::Wan => Preset::WAN,
        });
        self
    }

    /// Uses the preset `auto` in place of a [`LeasePreset`]: leases of at most 5 s, which shrink where the boards measure short
    /// delays. On a quiet LAN, a standby takes over in less than a second. The `hedgerow` program has this preset by default.
    pub fn auto_leases(mut self) -> Self {
        self.preset = Some(Preset::AUTO);
        self
    }

    /// How many heavy services this board runs at once: one with [`Class::Low`], two with [`Class::Med`], four with
    /// [`Class::Hi`]. The default depends on the memory and the cores of the computer.
    pub fn class(mut self, class: Class) -> Self {
        self.hardware.class = Some(class);
        self
    }

    /// The memory of this board, in place of the measured size. The memory of other programs then does not count.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.hardware.memory_bytes = Some(bytes);
        self
    }

    /// The cores of this board, in place of the measured number.
    pub fn cores(mut self, count: u16) -> Self {
        self.hardware.cores = Some(count);
        self
    }

    /// The program that runs services as processes, see [`workload::dispatch`](crate::workload::dispatch).
    /// Without it, this board runs only services that are part of this program.
    #[cfg(feature = "net")]
    pub fn shim(mut self, program: impl Into<PathBuf>) -> Self {
        self.shim = program.into();
        self
    }

    /// Keeps this program alive if one of its services runs beyond its lease. **Two boards may then run the
    /// service at once**, as long as one step of its `run` blocks. Without this setting the program is
    /// aborted at that moment, because nothing else stops code that does not yield.
    #[cfg(feature = "net")]
    pub fn danger_keep_program_past_lease(mut self) -> Self {
        self.may_overrun = true;
        self
    }

    /// A [policy for scaling](crate::scaling) under this name. Give it to every board, since any of them may become master.
    ///
    /// `make` is called when this board first needs the policy, and a minute after each panic. The policy has a dedicated thread.
    /// While it panics or hangs, its services keep their counts. With `panic = "abort"`, a panic ends the program as any other
    /// does.
    #[cfg(feature = "net")]
    pub fn policy<P: crate::scaling::Policy + 'static>(
        mut self,
        name: &str,
        make: impl Fn() -> P + Send + Sync + 'static,
    ) -> Self {
        self.policies.add(name, make);
        self
    }

    /// Installs signed releases of files and folders, and runs their hooks. Your program must confirm each one; see
    /// [`Mesh::updates`]. Without this setting, the board only passes releases on.
    #[cfg(feature = "net")]
    pub fn updates(mut self) -> Self {
        self.updates.get_or_insert_default();
        self
    }

    /// As [`updates`](Self::updates), and the file of this package replaces this program:
    ///
    /// ```text
    /// hedgerow update add ./gateway --name gateway --to gateway --arch aarch64 --at-once 1
    /// ```
    ///
    /// The board hands its services over, and the new program starts with the same arguments. No destructor runs. If the
    /// new program ends, hangs, or does not confirm its [`Update`](super::Update), the earlier one runs again.
    ///
    /// The installed file never changes. After a release, [`start`](Self::start) does not return in that file's process: it
    /// runs the released program as its child. So call `start` before you open ports or devices.
    #[cfg(feature = "net")]
    pub fn self_update(mut self, package: &str) -> Self {
        self.updates = Some(Arc::new(Application {
            program: Some(package.to_owned()),
            ..Application::default()
        }));
        self
    }

    pub(super) fn leader_lease(&self) -> Duration {
        super::messaging::leader_lease(self.preset.unwrap_or(Preset::WAN))
    }

    /// Waits that long for the folder, because another node in this process may still release it.
    pub(super) fn wait_for_folder(mut self, longest: Duration) -> Self {
        self.wait_for_folder = longest;
        self
    }

    /// Starts the board on the current tokio runtime, which needs time, I/O and more than one thread. Returns
    /// when the board takes part in the mesh. It may not have met other boards yet; see [`Mesh::until`].
    ///
    /// # Errors
    /// [`MeshError::NoDataDir`], [`MeshError::Name`], [`MeshError::BelongsAlready`], or an error about the
    /// folder, the ticket, an address or the name of a policy.
    pub async fn start(mut self) -> Result<Mesh, MeshError> {
        let data_dir = self.data_dir.take().ok_or(MeshError::NoDataDir)?;
        let name = required_name(&self.name, "a board's name")?;
        #[cfg(feature = "net")]
        self.policies.check().map_err(hedgerow_core::service::spec::SpecError::from)?;

        let home = Home::open(data_dir)?;
        #[cfg(feature = "net")]
        if self.updates.as_ref().is_some_and(|updates| updates.program.is_some()) {
            super::updates::launch_released(home.path()).await?;
        }

        if let Some(mesh_name) = self.found.take() {
            let founded = found(&home, &mesh_name)?;
            self.ticket = self.ticket.or(founded);
        }
        let has_explicit_key = self.operator.is_some();
        if !has_explicit_key && OperatorKey::is_in(home.path()) {
            self.operator = Some(OperatorKey::read(home.path())?);
        }

        let settings = self.take_settings(name, &home);
        let node = self.start_node(settings).await?;

        // The node has locked the folder, and has refused a ticket of another mesh.
        if !has_explicit_key && let Some(ticket) = &self.ticket {
            self.operator = OperatorKey::accept(&home, ticket, self.operator.take())?;
        }
        // The node finds only a key that is in the data folder.
        #[cfg(feature = "net")]
        if has_explicit_key && let Some(OperatorKey(operator)) = self.operator.clone() {
            node.client().spawn(node.client().declare_maps(Some(operator)));
        }

        Mesh::start(node, self, home.path().to_owned()).await
    }

    fn take_settings(&mut self, name: Name, home: &Home) -> Settings {
        let labels =
            self.labels.iter().map(|(key, value)| (Name::capped(key), Name::capped(value)));
        Settings {
            record: None,
            home: home.path().to_owned(),
            name,
            listen: std::mem::take(&mut self.listen),
            announce: std::mem::take(&mut self.announce),
            mdns: self.mdns,
            labels: List::capped(labels),
            ticket: self.ticket.clone(),
            membership: MembershipTiming::default(),
            preset: self.preset.unwrap_or(Preset::WAN),
            shim: std::mem::take(&mut self.shim),
        }
    }

    #[cfg(feature = "net")]
    fn services(&self) -> Options {
        let overrun = if self.may_overrun { Overrun::Continue } else { Overrun::Abort };
        Options {
            hosts: Hosts::new(overrun),
            installed: self.updates.as_ref().map(|_| launcher::installed()),
            application: self.updates.clone(),
            policies: self.policies.clone(),
            is_gateway: false,
        }
    }

    #[cfg(not(feature = "net"))]
    fn services(&self) -> Options {
        Options
    }

    async fn start_node(&self, mut settings: Settings) -> Result<Node, MeshError> {
        let mut port = 0;
        if settings.listen.is_empty() {
            port = choose_port(&settings.home).await;
            settings.listen = all_interfaces(port);
        }

        // Another node in this process may still hold the folder.
        let deadline = tokio::time::Instant::now() + self.wait_for_folder;
        let node = loop {
            let options = self.services();
            let terms = Terms::METHODS;
            let start =
                Node::start_hosting(settings.clone(), self.nat, options, self.hardware, terms);
            match start.await {
                Ok(node) => break node,
                Err(error) if tokio::time::Instant::now() >= deadline => return Err(error.into()),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };

        // The node has locked the folder, so no other node writes this file.
        save_port(&settings.home, port);
        node.client().allow_remote(self.remote.unwrap_or(Access::Read)).await;
        Ok(node)
    }
}

/// All interfaces, over QUIC and TCP.
fn all_interfaces(port: u16) -> Vec<String> {
    ["/ip4/0.0.0.0", "/ip6/::"]
        .iter()
        .flat_map(|host| [format!("{host}/udp/{port}/quic-v1"), format!("{host}/tcp/{port}")])
        .collect()
}

/// The port of the last start, if it is free, or another one. 0: the system chooses one when the board listens.
async fn choose_port(home: &Path) -> u16 {
    let last = fs::read_to_string(home.join(PORT_FILE)).ok();
    let last = last.and_then(|text| text.trim().parse().ok());

    let begun = Instant::now();
    loop {
        match last.and_then(free_port) {
            Some(port) => return port,
            // The last node in this process may still release it.
            None if last.is_some() && begun.elapsed() < PORT_WAIT => sleep(RETRY_INTERVAL).await,
            // The system chooses a free TCP port, which may be taken for UDP. So there are three attempts.
            None => return [0; 3].into_iter().find_map(free_port).unwrap_or_default(),
        }
    }
}

/// Keeps the port for the next start.
fn save_port(home: &Path, port: u16) {
    let file = home.join(PORT_FILE);
    let text = format!("{port}\n");
    let is_new = port != 0 && fs::read_to_string(&file).ok().as_ref() != Some(&text);

    if is_new && let Err(error) = write_durably(&file, text.as_bytes()) {
        tracing::warn!(%error, "cannot save the port: after its next start, this board may listen on another one");
    }
}

/// This port, or any one for 0, if it is free for TCP and UDP.
fn free_port(wanted: u16) -> Option<u16> {
    let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, wanted)).ok()?;
    let port = tcp.local_addr().ok()?.port();
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).ok().map(|_| port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_board_keeps_its_port_while_that_is_free() {
        let folder = hedgerow_testkit::temp_dir();
        let home = folder.path();
        let first = choose_port(home).await;
        save_port(home, first);
        assert_eq!(choose_port(home).await, first);
        // The child of another test shares the probe's socket between its fork and its exec.
        let mut taken = None;
        hedgerow_testkit::until("the port is free", || {
            taken = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, first)).ok();
            taken.is_some()
        });
        assert_ne!(choose_port(home).await, first);
        drop(taken);
        assert_eq!(choose_port(home).await, first, "a start that failed changes nothing");
    }
}
