//! A floating address: an IP address of the LAN that belongs to a service and not to a board. It is on the board that
//! runs the service, and moves with it.

use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// The most floating addresses of one service, for instance one for IPv4 and one for IPv6.
pub const FLOATING_MAX: usize = 4;

/// An address, and the LAN that it is part of. The text form is `192.168.1.50/24`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FloatingAddress {
    /// The address.
    pub ip: IpAddr,
    /// The length of the LAN's prefix. 0: as long as that of the board's own address on that LAN.
    pub prefix: u8,
}

/// The text is no address that a service can have.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "`{0}` cannot be the address of a service: give a free address of your LAN and the length of its prefix, such as \"192.168.1.50/24\""
)]
pub struct AddressError(pub String);

impl FloatingAddress {
    /// Whether a board with this own address, and a prefix of this length, is on the same LAN.
    pub fn is_near(&self, own: IpAddr, own_prefix: u8) -> bool {
        let prefix = if self.prefix == 0 { own_prefix } else { self.prefix };
        self.ip.is_ipv4() == own.is_ipv4() && network(self.ip, prefix) == network(own, prefix)
    }

    /// The full prefix length, which selects this address alone: 32 or 128.
    pub fn whole(&self) -> u8 {
        if self.ip.is_ipv4() { 32 } else { 128 }
    }

    /// Whether a service can have this address.
    ///
    /// # Errors
    /// It is no address of a single computer on a LAN.
    pub fn check(&self) -> Result<(), AddressError> {
        let host_bits = self.whole().checked_sub(self.prefix);
        let is_of_lan = match self.ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local() && !ip.is_broadcast(),
            // A link-local address means something else on each interface.
            IpAddr::V6(ip) => {
                !ip.is_loopback() && !ip.is_unicast_link_local() && ip.to_ipv4_mapped().is_none()
            }
        };
        let is_single = !self.ip.is_unspecified() && !self.ip.is_multicast();
        // The first address is the network address, and the last IPv4 address is the broadcast address.
        let (first, last) = match (self.prefix, host_bits) {
            (0, _) | (_, None | Some(0 | 1)) => (false, false),
            (prefix, Some(bits)) => {
                let host = number(self.ip) - network(self.ip, prefix);
                (host == 0, self.ip.is_ipv4() && host == (1 << bits) - 1)
            }
        };
        match host_bits.is_some() && is_of_lan && is_single && !first && !last {
            true => Ok(()),
            false => Err(AddressError(self.to_string())),
        }
    }
}

fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// The network address: `ip` without its host bits.
fn network(ip: IpAddr, prefix: u8) -> u128 {
    let bits: u32 = if ip.is_ipv4() { 32 } else { 128 };
    let host_bits = bits.saturating_sub(prefix.into());
    let number = number(ip);
    number.checked_shr(host_bits).map_or(0, |network| network << host_bits)
}

impl fmt::Display for FloatingAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            0 => write!(f, "{}", self.ip),
            prefix => write!(f, "{}/{prefix}", self.ip),
        }
    }
}

impl FromStr for FloatingAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let wrong = || AddressError(text.to_owned());
        let (ip, prefix) = match text.split_once('/') {
            Some((ip, prefix)) => (ip, prefix.parse().ok().filter(|prefix| *prefix > 0)),
            None => (text, Some(0)),
        };
        let prefix = prefix.ok_or_else(wrong)?;
        let address = Self { ip: ip.parse().map_err(|_| wrong())?, prefix };
        address.check().map_err(|_| wrong()).map(|()| address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_and_written_in_the_usual_form() {
        for text in ["192.168.1.50/24", "10.0.0.7", "fd00::50/64", "10.1.2.3/31", "10.1.2.3/32"] {
            assert_eq!(text.parse::<FloatingAddress>().unwrap().to_string(), text);
        }
        let wrong = [
            "",
            "shop",
            "192.168.1.50/33",
            "192.168.1.50/0",
            "192.168.1.50/",
            "192.168.1.0/24",
            "192.168.1.255/24",
            "127.0.0.1",
            "0.0.0.0/8",
            "224.0.0.1/4",
            "169.254.1.1/16",
            "::1",
            "fe80::1/64",
            "fd00::/64",
            "fd00::1/129",
            "ff02::1",
            "192.168.1.50:80",
            "::ffff:10.0.0.1",
        ];
        for text in wrong {
            assert!(text.parse::<FloatingAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_board_is_near_if_it_has_an_address_of_the_same_lan() {
        let near = |floating: &str, own: &str, own_prefix| {
            let floating: FloatingAddress = floating.parse().unwrap();
            floating.is_near(own.parse().unwrap(), own_prefix)
        };
        assert!(near("192.168.1.50/24", "192.168.1.7", 24));
        assert!(!near("192.168.1.50/24", "192.168.2.7", 16));
        assert!(near("192.168.1.50", "192.168.2.7", 16));
        assert!(near("fd00::50/64", "fd00::ffff:1", 128));
        assert!(!near("fd00::50/64", "192.168.1.7", 24));
        assert!(near("fd00::50", "fd01::1", 0));
    }
}
