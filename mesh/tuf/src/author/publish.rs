//! Signs the drafts, and publishes them under a new snapshot and timestamp.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use super::{AuthorError, Draft, Repository, Signer};
use crate::document::Document;
use crate::roles::{Listing, Pin, Root, Targets};
use crate::target::sha256;
use crate::{Files, Trusted, Versions, file_name};

/// A role that needs more signatures.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Waiting {
    /// The name of the role.
    pub role: String,
    /// The number of missing signatures.
    pub missing: u64,
    /// The ids of the keys that have not signed yet.
    pub keys: Vec<String>,
}

impl Repository {
    /// Signs the drafts with `signers`, publishes the complete ones, and renews the timestamp.
    ///
    /// Returns the missing signatures: none if everything is published. An incomplete draft blocks neither the
    /// timestamp nor another channel. A role past half of its lifetime is renewed if `signers` reach its threshold.
    ///
    /// # Errors
    /// A signer fails, `now` is earlier than the last signature, or a verifier would refuse the result.
    pub fn sign(&mut self, signers: &[impl Signer], now: u64) -> Result<Vec<Waiting>, AuthorError> {
        self.sign_for(signers, now, None)
    }

    /// As [`sign`](Self::sign), with the lifetime of the timestamp in seconds. Later timestamps inherit it.
    ///
    /// # Errors
    /// As [`sign`](Self::sign).
    pub fn sign_for(
        &mut self,
        signers: &[impl Signer],
        now: u64,
        valid: Option<u64>,
    ) -> Result<Vec<Waiting>, AuthorError> {
        let valid = valid.or_else(|| self.last_lifetime()).unwrap_or(lifetime("timestamp"));
        self.check_clock(now)?;
        for role in self.roles() {
            if !role.draft
                && is_due(&role.name, role.expires, now)
                && self.can_sign(&role.name, signers)
            {
                self.renew(&role.name)?;
            }
        }
        let mut waiting = self.sign_drafts(signers, now)?;
        if waiting.is_empty() {
            waiting.extend(self.publish(signers, now, valid)?);
        }
        if !waiting.is_empty() {
            self.publish_rest(&waiting, signers, now, valid)?;
        }
        Ok(waiting)
    }

    fn last_lifetime(&self) -> Option<u64> {
        let timestamp = self.published.as_ref()?.verifier.timestamp.as_ref()?;
        timestamp.expires.checked_sub(timestamp.body.custom["time"].as_u64()?)
    }

    /// Refuses a clock that is far behind the last signature. Clients check expiry against the latest signed time, so a
    /// signature with an earlier time may be expired at once.
    fn check_clock(&self, now: u64) -> Result<(), AuthorError> {
        let Some(published) = &self.published else { return Ok(()) };
        let signed = published.now(now);
        if signed - now > DAY && !published.verifier.root.body.loses_online_keys(&self.root.body) {
            return Err(AuthorError::Clock { now, signed });
        }
        Ok(())
    }

    /// Whether `signers` reach the threshold of `role`.
    fn can_sign(&self, role: &str, signers: &[impl Signer]) -> bool {
        self.signers(role).is_some_and(|(keys, quorum)| {
            let keys = quorum.keyids.iter().filter_map(|id| keys.get(id));
            let available =
                keys.filter(|key| signers.iter().any(|signer| signer.public() == **key));
            available.count() as u64 >= quorum.threshold
        })
    }

    fn sign_drafts(
        &mut self,
        signers: &[impl Signer],
        now: u64,
    ) -> Result<Vec<Waiting>, AuthorError> {
        let (mut waiting, before) = (Vec::new(), self.clone());
        if self.root.open {
            // A draft that a verifier would refuse could not be opened again.
            Document::<Root>::parse("root", &self.root.encode())?;
            let old = before.published.iter().map(|published| &published.verifier.root.body);
            for root in old.chain([&before.root.body]) {
                waiting.extend(self.root.sign(
                    root.signers("root"),
                    signers,
                    expiry("root", now),
                )?);
            }
            waiting.dedup();
        }
        for (role, draft) in self.targets.iter_mut().filter(|(_, draft)| draft.open) {
            let quorum = before.signers(role).ok_or_else(|| AuthorError::NoRole(role.clone()))?;
            waiting.extend(draft.sign(quorum, signers, expiry(role, now))?);
            Document::<Targets>::parse(role, &draft.encode())?;
        }
        Ok(waiting)
    }

    /// Publishes a timestamp and the complete channels that depend on no waiting draft.
    fn publish_rest(
        &mut self,
        waiting: &[Waiting],
        signers: &[impl Signer],
        now: u64,
        valid: u64,
    ) -> Result<(), AuthorError> {
        let Some(mut rest) = self.published.clone().map(Self::without_drafts) else {
            return Ok(());
        };
        let mut ready =
            if rest.can_sign("snapshot", signers) { self.channels() } else { Vec::new() };
        ready.retain(|role| {
            let [old, new] = [&rest, &*self].map(|it| it.signers(role).map(|(_, quorum)| quorum));
            old == new && waiting.iter().all(|waiting| waiting.role != *role)
        });
        rest.targets.extend(ready.iter().map(|role| (role.clone(), self.targets[role].clone())));
        if rest.publish(signers, now, valid)?.is_none() {
            self.published = rest.published;
            ready.iter().for_each(|role| self.draft(role).open = false);
        }
        Ok(())
    }

    /// Publishes all drafts, which must be complete, unless the snapshot key or the timestamp key is missing.
    fn publish(
        &mut self,
        signers: &[impl Signer],
        now: u64,
        valid: u64,
    ) -> Result<Option<Waiting>, AuthorError> {
        let (mut files, root) = (self.files(), &self.root.body);
        if self.root.open {
            files.insert(file_name("root", Some(self.root.version)), self.root.encode());
        }
        for draft in self.targets.values().filter(|draft| draft.open) {
            files.insert(file_name(&draft.role, Some(draft.version)), draft.encode());
        }
        let meta = self.targets.values().map(|it| pin(&files, &it.role, it.version)).collect();
        let mut versions = self.published.as_ref().map_or(Versions::default(), Trusted::versions);
        if self.needs_snapshot(&meta, signers, now) {
            versions.snapshot = versions.snapshot.saturating_add(1);
            let body = Listing { meta, custom: Value::Null };
            let mut draft = Draft::new("snapshot", versions.snapshot, body);
            let waiting = draft.sign(root.signers("snapshot"), signers, expiry("snapshot", now))?;
            let None = waiting else { return Ok(waiting) };
            files.insert(file_name("snapshot", Some(draft.version)), draft.encode());
        }

        let meta = [pin(&files, "snapshot", versions.snapshot)].into();
        let body = Listing { meta, custom: json!({ "time": now }) };
        let mut draft = Draft::new("timestamp", versions.timestamp.saturating_add(1), body);
        let waiting = draft.sign(root.signers("timestamp"), signers, now.saturating_add(valid))?;
        let None = waiting else { return Ok(waiting) };
        files.insert(file_name("timestamp", None), draft.encode());

        // Verifies the new files as a client would.
        let mut trusted =
            self.published.clone().map_or_else(|| Trusted::new(&self.root.encode()), Ok)?;
        trusted.absorb(&files)?;
        *self = Self::without_drafts(trusted);
        Ok(None)
    }

    fn needs_snapshot(
        &self,
        meta: &BTreeMap<String, Pin>,
        signers: &[impl Signer],
        now: u64,
    ) -> bool {
        let old =
            self.published.as_ref().and_then(|published| published.verifier.snapshot.as_ref());
        old.is_none_or(|old| {
            old.body.meta != *meta
                || old.verify(self.root.body.signers("snapshot")).is_err()
                || (is_due("snapshot", old.expires, now) && self.can_sign("snapshot", signers))
        })
    }
}

fn pin(files: &Files, role: &str, version: u64) -> (String, Pin) {
    let raw = &files[&file_name(role, Some(version))];
    let hashes = Some([("sha256".into(), sha256(raw))].into());
    (format!("{role}.json"), Pin { version, length: Some(raw.len() as u64), hashes })
}

fn is_due(role: &str, expires: u64, now: u64) -> bool {
    expires.saturating_sub(now) < lifetime(role) / 2
}

fn expiry(role: &str, now: u64) -> u64 {
    now.saturating_add(lifetime(role))
}

/// The timestamp's lifetime bounds a freeze attack. The other roles live longer, because their keys are harder to
/// access.
fn lifetime(role: &str) -> u64 {
    match role {
        "timestamp" => 90 * DAY,
        "root" | "targets" => 5 * 365 * DAY,
        _ => 2 * 365 * DAY,
    }
}

const DAY: u64 = 24 * 60 * 60;
