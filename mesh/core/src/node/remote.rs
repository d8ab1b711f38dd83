//! Authorizes remote commands. The driver executes them.

use super::Node;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::signed::OpenError;
use crate::service::order::SignedOrder;
use crate::trust::remote::{Challenge, RequestError, ServiceTask, SignedRequest, Task, Verb};
use crate::trust::secrets::SecretsKey;
use crate::trust::ticket::Revoked;

impl Node {
    /// The task, if an operator has signed it for this board and this challenge, and is an operator now.
    ///
    /// # Errors
    /// Why the request is rejected.
    pub fn judge_remote(
        &self,
        now: Time,
        signed: &SignedRequest,
        challenge: &Challenge,
    ) -> Result<Task, RequestError> {
        let SignedRequest { operator, credential, request } = signed;
        credential
            .verify_operator(&self.me.belonging.root, operator)
            .map_err(|_| RequestError::Forged)?;
        let request = request.open(operator).map_err(|error| match error {
            OpenError::Signature => RequestError::Forged,
            OpenError::Codec(_) => RequestError::Unknown,
        })?;
        if request.target != self.id() || request.challenge != *challenge {
            return Err(RequestError::Replayed);
        }
        if credential
            .ended_by()
            .chain([Revoked::Node(*operator)])
            .any(|it| self.members.is_revoked(&it))
        {
            return Err(RequestError::Revoked);
        }
        if credential.expires() != 0 && self.clock.for_tickets(now) >= credential.expires() {
            return Err(RequestError::Expired);
        }
        Ok(request.task)
    }

    /// Authorizes a task that the member `from` requests without an operator's signature (rule
    /// `orders-for-their-boards`).
    ///
    /// # Errors
    /// Only an operator may request this task.
    pub fn judge_member(&self, from: NodeId, task: &ServiceTask) -> Result<(), RequestError> {
        let table = self.directory.newest().map(|newest| &newest.table);
        let rows = table.map_or(&[][..], |table| table.rows_of(&task.service));
        let is_follower = table.and_then(|it| it.follower(it.find(&task.service)?)) == Some(from);
        let is_allowed = match task.verb {
            // A follower repairs its copy with chunks of the active.
            Verb::GetUpload if is_follower => true,
            Verb::GetUpload | Verb::GetHotBlocks => table
                .and_then(|table| table.find(&task.service))
                .is_some_and(|row| row.active == from || row.standby == Some(from)),
            Verb::Describe | Verb::ListUndo | Verb::GetTelemetry => true,
            Verb::DescribePaths => {
                table.and_then(|it| it.find(&task.service)).is_some_and(|row| row.active == from)
            }
            Verb::GetRevisions => rows.iter().any(|row| self.holders(row).contains(&from)),
            _ => false,
        };
        (is_allowed || self.is_reader(from, task)).then_some(()).ok_or(RequestError::NotForMembers)
    }

    /// The order that the placement table names for a service, and the key for its secrets. None: this board lacks the
    /// order or its key.
    pub fn readable_order(&self, service: &str) -> Option<(&SignedOrder, Option<&SecretsKey>)> {
        let row = self.directory.newest()?.table.rows_of(service).first()?;
        let key = match &self.specs.get(&row.spec)?.later.secrets {
            Some(secrets) => Some(self.failover.key(&row.instance(), secrets.id)?),
            None => None,
        };
        Some((self.specs.order(&row.spec)?, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::{List, Text};
    use crate::base::id::Keypair;
    use crate::base::signed::Signed;
    use crate::node::handshake::tests::node;
    use crate::parts::call_context::samples::at;
    use crate::trust::effective_time::BUILD_UNIX;
    use crate::trust::remote::Request;
    use crate::trust::ticket::{Revocation, Role, Ticket, TicketRequest};

    const CHALLENGE: Challenge = [5; 32];
    const ROOT: u8 = 1;

    fn key(seed: u8) -> Keypair {
        Keypair::from_seed(&[seed; 32])
    }

    fn request(node: &Node) -> Request {
        Request { target: node.id(), challenge: CHALLENGE, task: Task::Status }
    }

    /// The operator's ticket lasts a minute.
    fn sign(request: &Request, root: u8, role: Role) -> SignedRequest {
        let (mesh_name, expires) = (Text::capped("m"), BUILD_UNIX + 60);
        let wanted = TicketRequest { mesh_name, role, issued: 0, expires, bootstrap: List::new() };
        let ticket = Ticket::issue(&key(root), wanted, [41; 32].into()).unwrap();
        let operator = key(40).public();
        let request = Signed::seal(request, &key(40)).unwrap();
        SignedRequest { operator, credential: ticket.bind_operator(&operator), request }
    }

    #[test]
    fn only_an_operator_of_this_mesh_commands() {
        let (node, _) = node();
        let (request, judge) = (request(&node), |it| node.judge_remote(at(9), &it, &CHALLENGE));
        let good = sign(&request, ROOT, Role::Operator);
        assert_eq!(judge(good.clone()), Ok(Task::Status));
        let borrowed = SignedRequest { request: Signed::seal(&request, &key(9)).unwrap(), ..good };
        let renamed = SignedRequest { operator: key(9).public(), ..borrowed.clone() };
        for bad in [
            sign(&request, ROOT, Role::Member),
            sign(&request, 2, Role::Operator),
            borrowed,
            renamed,
        ] {
            assert_eq!(judge(bad), Err(RequestError::Forged));
        }
    }

    #[test]
    fn a_command_counts_for_one_board_and_one_challenge_and_names_no_path() {
        let (node, peer) = node();
        let judge = |it| node.judge_remote(at(9), &sign(&it, ROOT, Role::Operator), &CHALLENGE);
        assert_eq!(
            judge(Request { target: peer.id(), ..request(&node) }),
            Err(RequestError::Replayed)
        );
        assert_eq!(
            judge(Request { challenge: [6; 32], ..request(&node) }),
            Err(RequestError::Replayed)
        );
        let task = Task::Logs(Text::capped("../kv"));
        assert_eq!(judge(Request { task, ..request(&node) }), Err(RequestError::Unknown));
    }

    #[test]
    fn an_operator_ends_by_expiry_and_by_revocation() {
        let signed = sign(&request(&node().0), ROOT, Role::Operator);
        assert_eq!(
            node().0.judge_remote(at(60_000), &signed, &CHALLENGE),
            Err(RequestError::Expired)
        );
        for target in
            [Revoked::Node(signed.operator), Revoked::Ticket(signed.credential.ticket.digest())]
        {
            let (mut node, _) = node();
            let revocation = Revocation { mesh: node.me.belonging.mesh, target, at: 0 };
            node.members.revoke(target, Signed::seal(&revocation, &key(ROOT)).unwrap());
            assert_eq!(node.judge_remote(at(9), &signed, &CHALLENGE), Err(RequestError::Revoked));
        }
    }
}
