//! Leaderships. Each is an entry of an internal map, whose version is the epoch. Only the end of its lease is not stored.

use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use serde::{Deserialize, Serialize};

use super::{Poll, Service};
use crate::maps::{KEY_BYTES_MAX, Key, LEADERS_MAX, LEASE_MAX, POLL_TIME, Response};

const LEADERS: &str = ".leaders";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Leader {
    candidate: u64,
    lease_ms: u32,
    /// Release 0.4.0 does not write it.
    board: Option<NodeId>,
}

impl Leader {
    pub(super) fn new(board: NodeId, candidate: u64, lease_ms: u32) -> Self {
        Self { candidate, lease_ms: lease_ms.min(LEASE_MAX.as_millis() as u32), board: Some(board) }
    }
}

impl<C> Service<C> {
    /// The former run may have renewed each leadership at its last moment (rule `leases-outlive-takeovers`).
    pub(super) fn renew_all_leaders(&mut self, now: Time) {
        let names = Vec::from_iter(self.state.table.entries_from(&key_of("")).map(|it| it.0.1));
        names.iter().for_each(|name| self.extend(now, name));
    }

    pub(super) fn acquire(&mut self, now: Time, name: String, new: Leader, caller: C) {
        match self.leader(&name) {
            Some((known, _)) if known.candidate == new.candidate => {}
            Some(_) => {
                let response = Some(Response::Conflict);
                return self.poll(key_of(&name), Poll { until: now + POLL_TIME, caller, response });
            }
            None if name.len() > KEY_BYTES_MAX
                || self.state.table.count(LEADERS) >= LEADERS_MAX =>
            {
                return self.ready.push((caller, Response::Full));
            }
            None => self.set_leader(&name, Some(new)),
        }

        self.extend(now, &name);
        let epoch = self.state.table.version_of(&key_of(&name));
        self.respond_after_commit(caller, Response::Done(epoch));
    }

    /// The epoch was committed before its leader learned it. So a renewal needs no commit.
    pub(super) fn renew(&mut self, now: Time, name: &str, epoch: u64, caller: C) {
        if self.leader(name).is_none_or(|(_, current)| current != epoch) {
            return self.ready.push((caller, Response::Conflict));
        }
        self.extend(now, name);
        self.ready.push((caller, Response::Done(epoch)));
    }

    pub(super) fn release(&mut self, name: &str, candidate: u64, caller: C) {
        if self.leader(name).is_some_and(|(leader, _)| leader.candidate == candidate) {
            self.set_leader(name, None);
        }
        self.respond_after_commit(caller, Response::Done(0));
    }

    pub(super) fn tell_leader(&mut self, name: &str, caller: C) {
        let leader = self.leader(name).map(|(leader, epoch)| (epoch, leader.board));
        self.respond_after_commit(caller, Response::Leader(leader));
    }

    pub(super) fn expire_leaders(&mut self, now: Time) {
        let ended = Vec::from_iter(self.deadlines.extract_if(.., |_, until| *until <= now));
        ended.iter().for_each(|(name, _)| self.set_leader(name, None));
    }

    /// The last leader of a name, with its epoch.
    fn leader(&self, name: &str) -> Option<(Leader, u64)> {
        let entry = self.state.table.get(&key_of(name));
        Some((serde_json::from_str(&entry.json?).ok()?, entry.version))
    }

    fn set_leader(&mut self, name: &str, leader: Option<Leader>) {
        self.deadlines.remove(name);
        self.state.version += 1;
        self.set(key_of(name), leader.and_then(|it| serde_json::to_string(&it).ok()), 0);
    }

    fn extend(&mut self, now: Time, name: &str) {
        let Some((leader, _)) = self.leader(name) else { return };
        let until = now + Duration::from_millis(leader.lease_ms.into());
        self.deadlines.insert(name.to_owned(), until);
        self.next_deadline = self.next_deadline.min(until);
    }
}

fn key_of(name: &str) -> Key {
    (LEADERS.to_owned(), name.to_owned())
}
