//! Power management in the driver. Every board sends Wake-on-LAN packets. The embedding program runs the hooks.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use hedgerow_core::interface::io::Command;
use hedgerow_core::interface::power::{Hook, PowerEvent, Switch};
use tokio::net::UdpSocket;
use tokio::sync::broadcast;

use crate::agent::Client;
use crate::agent::addresses::Interfaces;

/// Capacity of the queue of power commands. The master repeats a command that is lost.
pub(super) const SWITCHES_MAX: usize = 64;
/// The usual port for Wake-on-LAN. A network card looks at every packet, whatever its port.
const DISCARD_PORT: u16 = 9;

impl Client {
    /// Subscribes to the power commands for this board. Each one names a hook to run.
    pub fn switches(&self) -> broadcast::Receiver<Switch> {
        self.services.switches.subscribe()
    }

    /// Reports a power event to the node. Returns false if the node has stopped.
    pub async fn report_power(&self, mut event: PowerEvent) -> bool {
        if let PowerEvent::Abilities(abilities) = &mut event
            && abilities.wake_mac.is_some()
        {
            abilities.wake_network = Interfaces::read().await.main_network();
        }
        self.ask_for_codes(Command::Power(event)).await.is_ok()
    }

    /// The released name of [`Self::report_power`].
    #[doc(hidden)]
    pub async fn tell_power(&self, event: PowerEvent) -> bool {
        self.report_power(event).await
    }

    /// Sends the magic packets that the node asks for, until the node stops.
    pub(super) async fn send_magic_packets(self, mut switches: broadcast::Receiver<Switch>) {
        loop {
            let switch = tokio::select! {
                () = self.stopped() => return,
                switch = switches.recv() => switch,
            };
            if let Ok(Switch { task, how: Hook::MagicPacket { mac, addresses }, .. }) = switch
                && let Err(error) = send(mac, &addresses).await
            {
                let why = format!("no magic packet was sent: {error}");
                self.report_power(PowerEvent::Failed { task, why }).await;
            }
        }
    }
}

async fn send(mac: [u8; 6], addresses: &[Ipv4Addr]) -> io::Result<()> {
    let packet = [[0xff; 6]].into_iter().chain([mac; 16]).flatten().collect::<Vec<u8>>();
    let mut result = Err(io::Error::other("this board is in another network"));
    for (own, all) in broadcasts(&Interfaces::read().await.networks, addresses) {
        let sent = async {
            let socket = UdpSocket::bind((own, 0)).await?;
            socket.set_broadcast(true)?;
            socket.send_to(&packet, (all, DISCARD_PORT)).await.map(drop)
        };
        result = result.or(sent.await);
    }
    result
}

/// The own address and the broadcast address of each network that holds one of the `addresses`.
fn broadcasts(networks: &[(IpAddr, u8)], addresses: &[Ipv4Addr]) -> Vec<(Ipv4Addr, Ipv4Addr)> {
    let broadcast = |(own, prefix): &(IpAddr, u8)| {
        let (IpAddr::V4(own), 1..=30) = (*own, prefix) else { return None };
        let all = |ip: &Ipv4Addr| Ipv4Addr::from_bits(ip.to_bits() | u32::MAX >> prefix);
        let is_shared = addresses.iter().any(|it| *it != own && all(it) == all(&own));
        is_shared.then(|| (own, all(&own)))
    };
    networks.iter().filter_map(broadcast).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_goes_only_into_a_network_of_the_sleeper() {
        let ip = |text: &str| text.parse::<Ipv4Addr>().unwrap();
        let own = [("192.0.2.1", 24), ("10.1.0.1", 16), ("172.17.0.1", 16), ("192.0.2.9", 32)];
        let own = own.map(|(address, prefix)| (ip(address).into(), prefix));
        let found = broadcasts(&own, &[ip("192.0.2.7"), ip("172.17.0.1")]);
        assert_eq!(found, [(ip("192.0.2.1"), ip("192.0.2.255"))]);
        assert_eq!(broadcasts(&own, &[ip("198.51.100.7")]), []);
    }
}
