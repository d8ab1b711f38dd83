//! Signs and verifies notes (control messages about updates) with the keys of the mesh. These keys cannot sign a release.

pub(crate) mod everywhere;

use std::collections::BTreeSet;

use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Domain, Keypair, PublicKey, Signature};
use hedgerow_core::trust::ticket::{Credential, Revoked};
use hedgerow_updates::{Author, Id, Notary, Note};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[derive(Serialize, Deserialize)]
struct SignedNote {
    signer: PublicKey,
    /// None: the signer is a board.
    operator: Option<Credential>,
    signature: Signature,
    body: Vec<u8>,
}

/// The facts that decide who is an operator.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    pub(crate) root: PublicKey,
    pub(crate) revoked: BTreeSet<Revoked>,
    pub(crate) unix: u64,
}

#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) identity: Keypair,
    pub(crate) trust: watch::Receiver<Trust>,
}

/// Signs a note as an operator.
pub fn sign_note(note: &Note, key: &Keypair, credential: Credential) -> Vec<u8> {
    seal(serde_json::to_vec(note).expect("its keys are texts"), key, Some(credential))
}

/// A note that is too large becomes empty, and the updater refuses it.
fn seal(body: Vec<u8>, key: &Keypair, operator: Option<Credential>) -> Vec<u8> {
    let signature = key.sign(Domain::UpdateNote, &body);
    codec::encode(&SignedNote { signer: key.public(), operator, signature, body })
        .unwrap_or_default()
}

impl Notary for Keys {
    fn seal(&self, body: &[u8]) -> Vec<u8> {
        seal(body.to_vec(), &self.identity, None)
    }

    fn open(&self, signed: &[u8]) -> Option<(Author, Vec<u8>)> {
        let sealed: SignedNote = codec::decode(signed).ok()?;
        // Only the canonical encoding is accepted. Otherwise any board could turn an old note into new ones by adding
        // bytes.
        codec::encode(&sealed).ok().filter(|bytes| bytes == signed)?;
        let SignedNote { signer, operator, signature, body } = sealed;
        signer.verify(Domain::UpdateNote, &body, &signature).then_some(())?;
        let Some(credential) = operator else { return Some((Author::Board(Id(signer.0)), body)) };
        let trust = self.trust.borrow();
        credential.verify_operator(&trust.root, &signer).ok()?;
        let is_revoked = credential
            .ended_by()
            .chain([Revoked::Node(signer)])
            .any(|it| trust.revoked.contains(&it));
        let has_ended = is_revoked || (1..=trust.unix).contains(&credential.expires());
        Some((if has_ended { Author::FormerOperator } else { Author::Operator }, body))
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::{List, Text};
    use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};

    use super::*;

    /// A ticket of the mesh whose root key has the seed 1.
    fn ticket_until(role: Role, expires: u64) -> Ticket {
        let (mesh_name, bootstrap) = (Text::capped("m"), List::new());
        let request = TicketRequest { mesh_name, role, issued: 0, expires, bootstrap };
        Ticket::issue(&Keypair::from_seed(&[1; 32]), request, [3; 32].into()).unwrap()
    }

    #[test]
    fn only_a_present_operator_of_this_mesh_signs_as_one() {
        let key = |seed| Keypair::from_seed(&[seed; 32]);
        let sign = |role| {
            seal(
                b"{}".to_vec(),
                &key(7),
                Some(ticket_until(role, 100).bind_operator(&key(7).public())),
            )
        };
        let author = |trust: Trust, signed: &[u8]| {
            Some(Keys { identity: key(2), trust: watch::channel(trust).1 }.open(signed)?.0)
        };
        let trust = || Trust { root: key(1).public(), revoked: BTreeSet::new(), unix: 99 };
        let (mut good, revoked) = (sign(Role::Operator), [Revoked::Node(key(7).public())].into());
        assert_eq!(author(trust(), &good), Some(Author::Operator));
        assert_eq!(author(trust(), &sign(Role::Member)), None);
        assert_eq!(author(Trust { root: key(3).public(), ..trust() }, &good), None);
        assert_eq!(author(Trust { unix: 100, ..trust() }, &good), Some(Author::FormerOperator));
        assert_eq!(author(Trust { revoked, ..trust() }, &good), Some(Author::FormerOperator));
        *good.last_mut().unwrap() ^= 1;
        assert_eq!(author(trust(), &good), None);
    }
}
