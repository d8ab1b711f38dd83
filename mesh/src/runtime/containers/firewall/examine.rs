//! What `hedgerow doctor` says about the outbound connections of containers.

use hedgerow_containers::{EgressError, probe_egress};

use super::ruleset::{Chain, Ruleset};
use super::{forwarding, legacy, obstacles, others, table};
use crate::board::faults::{Fault, as_root};

/// Reads the firewall, and tries a connection through this board if it has rules for containers. Returns a sentence for
/// people. It needs root and `nft`, and blocks.
///
/// # Errors
/// Containers reach no other computer, or that cannot be found out.
pub fn examine_forwarding() -> Result<&'static str, Fault> {
    let rules = Ruleset::read()?;
    if !rules.has(table::OURS) && !rules.has(legacy::TABLE) && !forwarding::has_veths() {
        let is_opened = |chain: &Chain| {
            chain.table() == others::FIREWALLD
                || (chain.table() == others::IPTABLES && chain.name == others::FORWARD)
        };
        obstacles::check(&rules, |chain| !is_opened(chain))?;
        return Ok("no firewall is in the way of containers; the first one gets its rules");
    }
    // The test uses another interface than real connections do, so it may pass a chain that they do not.
    obstacles::check(&rules, |_| true)?;
    probe_egress().map_err(|error| match error {
        EgressError::Setup(_) => Fault { is_fatal: false, text: error.to_string(), fix: None },
        EgressError::Closed(_) => Fault {
            is_fatal: false,
            text: format!(
                "containers may reach no other computer: {error}. Check that the agent runs, and look for a rule \
                 that drops packets from the interfaces `hedge-*`"
            ),
            fix: Some(as_root("nft list ruleset")),
        },
    })?;
    Ok("a test connection has passed this board as those of containers do")
}
