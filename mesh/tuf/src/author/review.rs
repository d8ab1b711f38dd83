//! Shows a signer the roles, and the changes that a signature would approve.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

use super::Repository;
use crate::PublicKey;
use crate::keys::{Keys, Quorum};
use crate::roles::TOP_ROLES;

/// A role, with the changes of the drafts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Role {
    /// A top-level role or a channel.
    pub name: String,
    /// The keys that may sign.
    pub keys: Vec<PublicKey>,
    /// The number of keys that must sign.
    pub threshold: u64,
    /// The version of the published document, or 0.
    pub version: u64,
    /// The expiry of the published document, or 0.
    pub expires: u64,
    /// Whether the role has an unpublished draft.
    pub draft: bool,
}

impl Repository {
    /// The top-level roles, then the channels.
    pub fn roles(&self) -> Vec<Role> {
        let names = TOP_ROLES.map(String::from).into_iter().chain(self.channels());
        names.filter_map(|name| self.role(&name)).collect()
    }

    /// One of the [`roles`](Self::roles).
    pub fn role(&self, name: &str) -> Option<Role> {
        let (keys, quorum) = self.signers(name)?;
        let keys = quorum.keyids.iter().filter_map(|id| keys.get(id).cloned()).collect();
        let published = self.published.as_ref().and_then(|all| match name {
            "root" => Some((all.verifier.root.version, all.verifier.root.expires)),
            "timestamp" => all.verifier.timestamp.as_ref().map(|it| (it.version, it.expires)),
            "snapshot" => all.verifier.snapshot.as_ref().map(|it| (it.version, it.expires)),
            _ => all.verifier.targets.get(name).map(|it| (it.version, it.expires)),
        });
        let (version, expires) = published.unwrap_or_default();
        let draft = self.targets.get(name).map_or(name == "root" && self.root.open, |it| it.open);
        Some(Role { name: name.into(), keys, threshold: quorum.threshold, version, expires, draft })
    }

    /// The differences between the drafts and the published documents, one on each line.
    pub fn changes(&self) -> Vec<String> {
        let old = self.published.clone().map(|all| Self::without_drafts(all).statements());
        let (old, new) = (old.unwrap_or_default(), self.statements());
        let subjects: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let changed = subjects.into_iter().filter(|subject| old.get(*subject) != new.get(*subject));
        changed
            .map(|subject| match new.get(subject) {
                Some(value) => format!("{subject} = {value}"),
                None => format!("{subject} is removed"),
            })
            .collect()
    }

    /// The content of all documents, as a flat map by subject.
    fn statements(&self) -> BTreeMap<String, Value> {
        let root = &self.root.body;
        let mut all = BTreeMap::new();
        all.insert("root: expiry".into(), crate::date(self.root.expires).into());
        all.insert("root: consistent snapshots".into(), root.consistent_snapshot.into());
        for (role, quorum) in &root.roles {
            all.insert(format!("root: signers of {role:?}"), signers(&root.keys, quorum));
        }
        for (role, draft) in &self.targets {
            let role = role.escape_debug();
            all.insert(format!("{role}: expiry"), crate::date(draft.expires).into());
            for (path, target) in &draft.body.targets {
                all.insert(format!("{role}: target {path:?}"), json!(target));
            }
            let Some(delegations) = &draft.body.delegations else { continue };
            for (rank, to) in delegations.roles.iter().enumerate() {
                let paths = to
                    .paths
                    .as_ref()
                    .map_or(json!({ "hashes": to.path_hash_prefixes }), |it| json!(it));
                let scope = json!({ "paths": paths, "rank": rank, "terminating": to.terminating });
                all.insert(format!("{role}: scope of {:?}", to.name), scope);
                let subject = format!("{role}: signers of {:?}", to.name);
                all.insert(subject, signers(&delegations.keys, &to.quorum));
            }
        }
        all
    }
}

/// The ids are computed from the keys, because a draft could list an attacker's key under a familiar id.
fn signers(keys: &Keys, quorum: &Quorum) -> Value {
    let ids: Vec<_> = quorum.keyids.iter().map(|id| keys.get(id).map(PublicKey::id)).collect();
    json!({ "keys": ids, "threshold": quorum.threshold })
}
