//! Sentences about a board that went back in time.

use super::Terms;
use crate::base::id::NodeId;
use crate::interface::findings::BoardFinding;
use crate::parts::authority::PARTNER_TIMEOUT;
use crate::service::order::Instance;
use crate::state::lineage::Setback;

/// The finding of the board `me`, which is called `name`.
pub(crate) fn finding(setback: &Setback, me: NodeId, name: &str, terms: &Terms) -> BoardFinding {
    match setback {
        Setback::Own => {
            let text = format!(
                "{name} came back with older data than its peers had seen, as from an old image of its card. \
                 Their newer data counts"
            );
            BoardFinding::notice("went-back", me, text)
        }
        Setback::LostWrites { instance, by } => {
            let text = format!(
                "{instance} may lack writes: it continued on {by} after a forced recovery, or from an old image of a \
                 card. {name} came back with data that may be newer, and sets it aside until you prune it. This entry \
                 stays for a day"
            );
            lost_writes(instance, me, text, terms)
        }
        Setback::RanOnOldData { instance, by } => {
            let text = format!(
                "{instance} ran on {name} with old data, as from an old image of its card. It continues on {by} with \
                 the newer data. {name} sets aside what was written there in the meantime"
            );
            lost_writes(instance, me, text, terms)
        }
    }
}

fn lost_writes(instance: &Instance, me: NodeId, text: String, terms: &Terms) -> BoardFinding {
    let next = format!("{} prune --dry-run {}", terms.hedgerow, instance.service);
    BoardFinding::problem("newer-data", me, text, next)
}

/// The board `me` has the only vote, and waits for the other board after its start.
pub(crate) fn waits_for_partner(me: NodeId, partner: &str) -> BoardFinding {
    let text = format!(
        "it waits for {partner}, which may have newer data. Without an answer, it continues alone {} s after its start",
        PARTNER_TIMEOUT.as_secs()
    );
    BoardFinding::notice("waits-for-partner", me, text)
}

/// The board `me` cannot set its data of an instance aside.
pub(crate) fn not_preserved(instance: &Instance, me: NodeId, name: &str) -> BoardFinding {
    let text = format!(
        "its data of {instance} may have writes that the service lacks, and cannot be set aside. {name} keeps \
         that data, and takes no new copies of {instance}"
    );
    let next =
        format!("free space on {name} for one more copy of {instance}; its log has the error");
    BoardFinding::problem("newer-data", me, text, next)
}
