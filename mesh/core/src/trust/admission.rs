//! Admission: only boards with a valid credential become members (rule `admission-chain`).
//!
//! The first message on every connection is `Hello`. Both sides show the chain of signatures root → ticket →
//! node, and each side checks the other one offline. Until the peer has passed, it can use nothing else: the
//! driver opens no other protocol before [`Effect::Admit`](crate::interface::io::Effect::Admit).
//!
//! A ticket must be unexpired only when its holder is admitted for the first time. The admitting member signs an
//! [`Admission`]. Later hellos need only that admission, or a peer that is already known. The admission also shows
//! every board whether the ticket was revoked by then (rule `admission-is-shown`).
//!
//! This part has no state.

use super::judge::CLOCKS_APART_MAX;
use super::myself::OwnIdentity;
use super::record::{Admission, NodeRecord};
use super::ticket::{Credential, Grant, Revoked};
use crate::base::id::{CellId, NodeId};
use crate::base::signed::Signed;
use crate::state::members::{MEMBERS_MAX, Member, Members};
use crate::wire::gossip::Joined;
use crate::wire::hello::{Hello, Refusal};
use crate::wire::{WIRE_VERSION, WIRE_VERSION_MIN};

/// The day of the first release, unix seconds. A revocation with an earlier date comes from a board whose clock
/// was not set, so its date says nothing.
const FIRST_RELEASE_UNIX: u64 = 1_795_219_200;

/// The result of a hello that passed.
#[derive(Debug)]
pub struct Accepted {
    /// The peer's record, verified.
    pub record: NodeRecord,
    /// The record with its credentials, so that other boards can check them.
    pub joined: Joined,
    /// The statement that this node should sign, if this hello admits the peer for the first time.
    pub first: Option<Admission>,
    /// When the peer's ticket was made (signed, so this time can be trusted).
    pub ticket_issued: u64,
}

/// Judges a hello from `peer` at effective time `unix`.
///
/// # Errors
/// Why the peer may not come in.
pub fn judge(
    hello: Hello,
    peer: &NodeId,
    me: &OwnIdentity,
    members: &Members,
    unix: u64,
) -> Result<Accepted, Refusal> {
    let (min, max) = hello.wire;
    if max < WIRE_VERSION_MIN || min > WIRE_VERSION {
        return Err(Refusal::WireVersion);
    }
    if hello.mesh != me.belonging.mesh {
        return Err(Refusal::ForeignMesh);
    }
    if hello.cell != me.config().cell {
        return Err(Refusal::ForeignCell);
    }
    if members.is_revoked(&Revoked::Node(*peer)) {
        return Err(Refusal::NodeRevoked);
    }
    let joined =
        Joined { record: hello.record, credential: hello.credential, admission: hello.admission };
    let (record, grant) = verify(&joined, me.config().cell, me, members)?;
    if record.node != *peer {
        return Err(Refusal::Garbled);
    }
    if members.get(peer).is_none() && members.len() >= MEMBERS_MAX {
        return Err(Refusal::Full);
    }
    let first = match was_admitted_earlier(&joined, peer, &grant, me, members, unix) {
        Ok(()) => None,
        Err(refusal) => {
            unexpired(&joined.credential, members, unix).map_err(|now| match refusal {
                // An unknown admitter explains more than the expired ticket.
                Refusal::UnknownAdmitter => Refusal::UnknownAdmitter,
                _ => now,
            })?;
            Some(Admission { node: *peer, ticket: grant.ticket, by: me.id(), at: unix })
        }
    };
    Ok(Accepted { record, joined, first, ticket_issued: grant.body.issued })
}

/// Whether a board was let in before its ticket was revoked, as far as this node knows (rule
/// `admission-is-shown`). All boards judge by the same two signed times, so they agree. `unix`: the present time.
pub fn came_in_time(
    node: &NodeId,
    credential: &Credential,
    admission: Option<&Signed<Admission>>,
    members: &Members,
    unix: u64,
) -> bool {
    let revoked = credential.ended_by().filter_map(|ended| members.revoked_at(&ended));
    let Some(revoked) = revoked.filter(|at| *at >= FIRST_RELEASE_UNIX).min() else { return true };
    let Some(signed) = admission else {
        // The founder has no admission, and its ticket names no contacts.
        return credential.ticket.peek().is_ok_and(|ticket| ticket.bootstrap.is_empty());
    };
    let Ok(claimed) = signed.peek() else { return false };
    let is_theirs = claimed.node == *node && claimed.ticket == credential.ticket.digest();
    let within_a_day_of = |time: u64| claimed.at <= time.saturating_add(CLOCKS_APART_MAX);
    // A date far ahead comes from a wrong clock, and says nothing.
    let in_time = within_a_day_of(revoked) || !within_a_day_of(unix);
    is_theirs && in_time && signed.open(&claimed.by).is_ok()
}

/// The record and credentials of a member, for another board. Newer members do not know revoked boards. So if a revoked
/// board has signed the admission, this node signs it instead.
pub fn shown(member: &Member, me: &OwnIdentity, members: &Members) -> Joined {
    let joined = member.joined();
    let claimed = joined.admission.as_ref().and_then(|signed| signed.peek().ok());
    match claimed.filter(|claimed| members.is_revoked(&Revoked::Node(claimed.by))) {
        Some(claimed) => {
            let admission = me.admit(&Admission { by: me.id(), ..claimed });
            Joined { admission: Some(admission), ..joined }
        }
        None => joined,
    }
}

/// Checks the signatures and the chain of a board that another member passed on. Expiry does not count here:
/// it was checked when the board was let in.
///
/// # Errors
/// `Garbled` or `Forged`.
pub fn verify(
    joined: &Joined,
    cell: CellId,
    me: &OwnIdentity,
    members: &Members,
) -> Result<(NodeRecord, Grant), Refusal> {
    let claimed = joined.record.peek().map_err(|_| Refusal::Garbled)?;
    // The member list holds only verified values, so equal bytes need no second check.
    let known = members.get(&claimed.node);
    let grant = match known.filter(|known| known.credential == joined.credential) {
        Some(known) => {
            let body = known.credential.ticket.peek().map_err(|_| Refusal::Forged)?;
            Grant { ticket: known.credential.ticket.digest(), body }
        }
        None => {
            let root = &me.belonging.root;
            joined.credential.verify_node(root, &claimed.node).map_err(|_| Refusal::Forged)?
        }
    };
    let record = match known.filter(|known| known.signed == joined.record) {
        Some(known) => known.record.clone(),
        None => joined.record.open(&claimed.node).map_err(|_| Refusal::Garbled)?,
    };
    if record.cell != cell {
        return Err(Refusal::ForeignCell);
    }
    Ok((record, grant))
}

/// Whether this peer was let in earlier, by a board that this node trusts.
fn was_admitted_earlier(
    joined: &Joined,
    peer: &NodeId,
    grant: &Grant,
    me: &OwnIdentity,
    members: &Members,
    unix: u64,
) -> Result<(), Refusal> {
    // The peer is a member, and has the ticket that this node knows. It cannot come back with another board's
    // ticket.
    if members.get(peer).is_some_and(|known| known.credential.ticket == joined.credential.ticket) {
        return Ok(());
    }
    if !came_in_time(peer, &joined.credential, joined.admission.as_ref(), members, unix) {
        return Err(Refusal::TicketRevoked);
    }
    // The root key named this board in the ticket that this node itself came with.
    let own_ticket = me.belonging.credential.ticket.peek();
    if own_ticket.is_ok_and(|body| body.bootstrap.iter().any(|first| first.node == *peer)) {
        return Ok(());
    }
    let Some(signed) = &joined.admission else { return Err(Refusal::Expired) };
    let claimed = signed.peek().map_err(|_| Refusal::Garbled)?;
    if claimed.node != *peer || claimed.ticket != grant.ticket {
        return Err(Refusal::Forged);
    }
    let revoked = members.is_revoked(&Revoked::Node(claimed.by));
    if claimed.by != me.id() && (members.get(&claimed.by).is_none() || revoked) {
        return Err(Refusal::UnknownAdmitter);
    }
    signed.open(&claimed.by).map(drop).map_err(|_| Refusal::Forged)
}

fn unexpired(credential: &Credential, members: &Members, unix: u64) -> Result<(), Refusal> {
    if credential.ended_by().any(|ended| members.is_revoked(&ended)) {
        return Err(Refusal::TicketRevoked);
    }
    let expires = credential.expires();
    if expires != 0 && unix >= expires {
        return Err(Refusal::Expired);
    }
    Ok(())
}
