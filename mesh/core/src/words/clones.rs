//! Sentences about two boards with one key.

use std::collections::BTreeSet;

use super::Terms;
use crate::base::id::NodeId;
use crate::interface::findings::BoardFinding;

/// What a clone says about itself.
pub(crate) fn is_clone(node: NodeId, terms: &Terms) -> BoardFinding {
    let text = "this board is a clone: another board has the same key, because a card or a data folder was \
                copied. This one runs nothing";
    BoardFinding::problem("is-clone", node, text.to_owned(), terms.renew_clone.to_owned())
}

/// What the members say about the original.
pub(crate) fn has_clones(node: NodeId, addresses: BTreeSet<String>, terms: &Terms) -> BoardFinding {
    let addresses = Vec::from_iter(addresses).join(" and at ");
    let text = format!(
        "a clone with the same key was seen at {addresses}. A clone runs nothing. This message ends about 30 s \
         after it has joined as a new board or is switched off"
    );
    BoardFinding::problem("has-clone", node, text, terms.renew_clone.to_owned())
}
