//! Boards with the same value of the label `site` are near each other.

use crate::base::id::NodeId;
use crate::state::members::Members;

pub(crate) const SITE_LABEL: &str = "site";

/// The site of a board, if it names one.
pub(crate) fn site<'a>(members: &'a Members, node: &NodeId) -> Option<&'a str> {
    let labels = &members.get(node)?.record.labels;
    labels.iter().find(|(key, _)| **key == *SITE_LABEL).map(|(_, value)| &**value)
}

/// Whether two boards are at different sites. All boards without the label count as one site.
pub(crate) fn are_apart(members: &Members, [one, other]: [&NodeId; 2]) -> bool {
    site(members, one) != site(members, other)
}
