//! Why a service cannot be reached at its floating IP address.

use std::io;

use hedgerow_core::service::address::FloatingAddress;
use rustix::io::Errno;

#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error(
        "its board has this address already: remove it from the network settings there, or give the service an \
         address that no machine has"
    )]
    OnBoard,
    #[error(
        "its board has no address in the same LAN as {0}: choose an address of its LAN, or connect it"
    )]
    OtherLan(FloatingAddress),
    #[error(
        "another machine on the LAN has this address ({mac}): change the address there, or `address` in the \
         service file"
    )]
    Taken { mac: String },
    #[error(
        "its board may not set addresses: run the agent there as root, or give it the capability CAP_NET_ADMIN"
    )]
    NotPermitted(#[source] io::Error),
    #[error("the system refuses to set it ({0})")]
    Refused(#[source] io::Error),
    #[error("the system does not report its networks ({0})")]
    List(#[source] io::Error),
    #[error(
        "machines that know its former board look for it there for up to a minute, because this board cannot tell \
         them ({0}): run the agent as root, or give it the capability CAP_NET_RAW"
    )]
    Announce(#[source] io::Error),
}

impl AddressError {
    /// The kernel has refused a change.
    pub(super) fn of_change(error: io::Error) -> Self {
        match Errno::from_io_error(&error) {
            Some(Errno::PERM | Errno::ACCESS) => Self::NotPermitted(error),
            _ => Self::Refused(error),
        }
    }
}
