//! Revisions: what operators have ordered for a service. The boards of the service keep them.

mod changes;

pub(crate) mod redact;
mod settings;
mod written;

use std::collections::BTreeSet;

use hedgerow_containers::stopped;
use hedgerow_core::base::id::{CellId, Digest16};
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::containers::Image;
use hedgerow_core::service::order::{Action, SignedOrder};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::secrets::SecretsKey;
use hedgerow_core::trust::ticket::Revoked;
use hedgerow_sys::clock::unix_now;
use serde::{Deserialize, Serialize};

pub use self::changes::MountedChange;
pub(super) use self::changes::is_one_file;
pub(super) use self::redact::HIDDEN;
pub use self::redact::Hider;
pub use self::written::{FileKind, Written, WrittenFile};
use super::listing::Listing;
use super::specs::{containers_in, texts_of};
use super::{Error, Result};
use crate::board::revisions::{Held, from_text};

/// One version of a service, as an operator has ordered it. It has the secrets of the service.
#[derive(Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Revision {
    /// The name of the service.
    pub service: String,
    /// Rises with each revision, from 1.
    pub number: u32,
    /// The time of the order by the operator's clock, unix seconds. 0: unknown.
    pub at: u64,
    /// The key of the operator. Empty: unknown.
    pub operator: String,
    /// The command that has made it, such as `run`, `pull` or `rollback to 3`. Empty: unknown.
    pub cause: String,
    /// The number of the revision that it has replaced.
    pub previous: Option<u32>,
    /// The specification.
    pub spec: ServiceSpec,
    /// The digest of the specification in the order, where its secrets are encrypted.
    pub digest: Digest16,
    /// Whether the service runs on every board that fits.
    pub is_everywhere: bool,
    /// Whether `pull`, not the file, has set `update = "move"`: a trial run of the new version on the standby.
    #[serde(default)]
    pub(super) adds_trial: bool,
    /// The files and options.
    pub written: Written,
    /// Whether the service has this revision now.
    #[serde(skip)]
    pub is_present: bool,
    /// Whether the operator who has signed it is revoked.
    #[serde(skip)]
    pub is_revoked: bool,
    /// Each revocation that would invalidate its signer. Empty: a board has reported the revision without a signature.
    #[serde(skip)]
    pub ended_by: Vec<Revoked>,
}

/// What the boards know about one service.
#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    pub(super) revisions: Vec<Revision>,
    /// The specification in the current order, with encrypted secrets. None: no board has shown a signed one.
    pub(super) ordered: Option<ServiceSpec>,
    /// Where the current revision comes from, if no board has stored it.
    pub(super) derived: Option<Derived>,
    /// Whether no board has answered.
    pub(super) is_unknown: bool,
}

/// The origin of a revision that is made from what runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Derived {
    FromOrder,
    /// From a board's unsigned report. It must not be signed (rule `revisions-are-signed`).
    FromBoard,
}

/// A revision whose order is not given yet.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) history: History,
    pub(super) written: Written,
    pub(super) cause: String,
    pub(super) adds_trial: bool,
    /// The number and the predecessor of the revision that this one repeats.
    pub(super) source: Option<(u32, Option<u32>)>,
}

impl History {
    pub(super) fn of(service: &str, first: Option<&InstanceView>, answers: &[Held]) -> Self {
        let (mut history, mut seen) = (Self::default(), BTreeSet::new());
        let revoked: BTreeSet<_> = answers.iter().flat_map(|held| &held.revoked).collect();
        for held in answers {
            for sealed in held.revisions.iter().filter(|it| it.open(&held.root, service).is_some())
            {
                let Ok(revision) = serde_json::from_slice::<Revision>(sealed.body.as_bytes())
                else {
                    continue;
                };
                let ended_by = sealed.ended_by().unwrap_or_default();
                let is_revoked = ended_by.iter().any(|it| revoked.contains(it));
                if seen.insert((revision.number, revision.at, revision.digest)) {
                    history.revisions.push(Revision { is_revoked, ended_by, ..revision });
                }
            }
        }
        // A board that was off during `rm` still has the revisions of the removed service.
        let is_everywhere = first.is_none_or(InstanceView::is_everywhere);
        history.revisions.retain(|it| it.is_everywhere == is_everywhere);
        history.revisions.sort_by_key(|it| (it.number, it.at));
        let digest = first.and_then(|view| view.spec);
        let mut running = answers.iter().filter_map(|held| Revision::running(held, service));
        let running = running.find(|(it, _)| digest.is_none_or(|digest| digest == it.digest));
        let digest = digest.or(running.as_ref().map(|(it, _)| it.digest));
        // The signed order tells what runs. A leaked key could store another specification under its digest.
        let runs = |it: &&mut Revision| {
            Some(it.digest) == digest
                && running.as_ref().is_none_or(|(actual, _)| actual.spec.is_same_version(&it.spec))
        };
        let stored = history.revisions.iter_mut().filter(runs).max_by_key(|it| !it.is_revoked);
        let is_stored = stored.map(|it| it.is_present = true).is_some();
        let Some((mut current, ordered)) = running else { return history };
        if !is_stored {
            current.is_revoked = current.ended_by.iter().any(|it| revoked.contains(it));
            current.previous = history.revisions.last().map(|it| it.number);
            current.number = current.previous.unwrap_or(0).saturating_add(1);
            history.revisions.push(current);
            history.derived =
                Some(ordered.as_ref().map_or(Derived::FromBoard, |_| Derived::FromOrder));
        }
        Self { ordered, ..history }
    }

    pub(super) fn current(&self) -> Option<&Revision> {
        self.revisions.iter().find(|it| it.is_present)
    }

    /// The number of shards that the last `run` or `scale` has set. The placement table cannot tell it: a shard that
    /// `scale` takes away stays as a stopped instance. Also None if a policy may have added shards.
    pub(super) fn shards(&self) -> Option<u16> {
        let later = &self.current()?.spec.later;
        (later.placement.is_sharded && later.scaling.is_none()).then(|| later.placement.instances())
    }

    pub(super) fn require_current(&self, service: &str) -> Result<&Revision> {
        self.current().ok_or_else(|| {
            let message = format!(
                "no board that is up runs {service} or stands by for it, so its present revision is unknown"
            );
            Error::refused("no-revision", message)
        })
    }

    /// Whether a rollback has replaced this image. With `counts_trials`, also whether it is the cause of a failed trial, and
    /// has never passed one.
    pub(super) fn has_rolled_back(&self, image: &Image, counts_trials: bool) -> bool {
        let trusted = self.revisions.iter().filter(|revision| !revision.is_revoked);
        let (with_it, without_it): (Vec<_>, Vec<_>) =
            trusted.partition(|revision| revision.images().contains(image));

        let is_rolled_back = |old: &&Revision| {
            without_it
                .iter()
                .any(|next| next.cause.starts_with("rollback") && next.previous == Some(old.number))
        };
        let has_failed = with_it.iter().all(|old| old.is_unapplied(&self.revisions))
            && with_it.iter().any(|old| self.changes_only(old, image));
        counts_trials && has_failed || with_it.iter().any(is_rolled_back)
    }

    /// Whether `run` has asked for this image, which has then failed its trial. Nobody has asked for that of a scheduled `pull`.
    pub(super) fn has_failed_a_run(&self, image: &Image) -> bool {
        let has_asked = |it: &Revision| it.cause == "run" && it.images().contains(image);
        self.revisions.iter().any(has_asked)
            && self.has_rolled_back(image, true)
            && !self.has_rolled_back(image, false)
    }

    /// If a revision changes more than this image, a typing error or another image may be why it has failed.
    fn changes_only(&self, revision: &Revision, image: &Image) -> bool {
        let before =
            revision.previous.and_then(|number| Revision::numbered(&self.revisions, number));
        let Some((mut old, new)) =
            before.and_then(|it| it.spec.containers()).zip(revision.spec.containers())
        else {
            return false;
        };
        for container in old.containers.iter_mut().filter(|it| it.image.name == image.name) {
            container.image = image.clone();
        }

        let [old_seeds, new_seeds] =
            [&old, &new].map(|all| all.seeds.values().map(|seed| &seed.digest));
        old.containers == new.containers && old.files == new.files && old_seeds.eq(new_seeds)
    }
}

impl Revision {
    /// What a board runs, without files and without a number. Also the specification in its signed order, if it has one.
    fn running(held: &Held, service: &str) -> Option<(Self, Option<ServiceSpec>)> {
        let mut ended_by = Vec::new();
        let (spec, ordered, at, operator) = match &held.order {
            Some(text) => {
                let (signed, key): (SignedOrder, Option<SecretsKey>) = from_text(text)?;
                let order = signed.verify(&held.root, CellId::default()).ok()?;
                ended_by
                    .extend(signed.credential.ended_by().chain([Revoked::Node(order.operator)]));
                let Action::Run(ordered) = order.action else { return None };
                let spec = match ordered.later.secrets {
                    Some(_) => ordered.decrypt(&key?)?,
                    None => (*ordered).clone(),
                };
                (spec, Some(*ordered), order.issued, order.operator.to_string())
            }
            None => {
                (ServiceSpec::deserialize(held.everywhere.as_ref()?).ok()?, None, 0, String::new())
            }
        };
        let has_secrets = ordered.as_ref().is_some_and(|it| it.later.secrets.is_some());
        let draft =
            Draft { written: Written { has_secrets, ..Written::default() }, ..Draft::default() };
        let digest = ordered.as_ref().unwrap_or(&spec).digest();
        let plain = draft.revision(spec, digest, ordered.is_none());
        let revision = Self { at, operator, is_present: true, ended_by, ..plain };
        (revision.service == service).then_some((revision, ordered))
    }

    pub(super) fn images(&self) -> Vec<Image> {
        containers_in(&self.spec).into_iter().map(|it| it.image).collect()
    }

    /// A revision is stored before its trial. It was not applied if its predecessor still ran at the next order, or runs now.
    #[doc(hidden)]
    pub fn is_unapplied(&self, all: &[Self]) -> bool {
        let ran_afterwards = match all.iter().find(|next| next.number > self.number) {
            // A restored revision has the predecessor of the one that it repeats.
            Some(next) => next.previous.filter(|_| next.cause != "restore"),
            None => all.iter().find(|it| it.is_present).map(|it| it.number),
        };
        !self.is_everywhere
            && !self.is_present
            && self.previous.is_some()
            && ran_afterwards == self.previous
    }

    /// The revision with this number. Two operators may have given the same number at the same time: then it is the later one.
    pub fn numbered(all: &[Self], number: u32) -> Option<&Self> {
        all.iter().rfind(|it| it.number == number)
    }

    /// The revision that ran before the current one, and that differs from it in more than its files. One with stopped
    /// containers does not count. If none is present, the last one.
    pub fn before_present(all: &[Self]) -> Option<&Self> {
        let Some(current) = all.iter().find(|it| it.is_present) else { return all.last() };
        let before = |it: &&Self| Self::numbered(all, it.previous.filter(|n| *n < it.number)?);
        std::iter::successors(Some(current), before).find(|it| {
            !it.spec.is_same_version(&current.spec) && it.stopped_containers().is_empty()
        })
    }

    /// The containers that this revision leaves stopped, see [`Run::stopped`](super::Run::stopped).
    pub fn stopped_containers(&self) -> BTreeSet<String> {
        let all = containers_in(&self.spec);
        all.into_iter().filter(stopped::is_ordered).map(|it| it.name).collect()
    }

    /// Those of the stopped containers that a start of the whole service leaves out, such as the tool of a one-off command.
    pub fn on_demand_containers(&self) -> BTreeSet<String> {
        let all = containers_in(&self.spec);
        all.into_iter().filter(stopped::is_on_demand).map(|it| it.name).collect()
    }

    /// The files of the mounted file or folder with which a volume begins. None: unknown.
    pub(super) fn listing(&self, volume: &str) -> Option<Listing> {
        let of_texts = || {
            let texts = texts_of(&self.spec.containers().unwrap_or_default(), volume);
            let is_known = self.written.imports.contains_key(volume) && !texts.is_empty();
            is_known.then(|| Listing::of_texts(&texts))
        };
        self.written.listings.get(volume).cloned().or_else(of_texts)
    }
}

impl Draft {
    /// The revision as far as it is known before its order.
    pub(super) fn revision(
        &self,
        spec: ServiceSpec,
        digest: Digest16,
        is_everywhere: bool,
    ) -> Revision {
        Revision {
            service: spec.name.to_string(),
            number: 0,
            at: unix_now(),
            operator: String::new(),
            cause: self.cause.clone(),
            previous: None,
            spec,
            digest,
            is_everywhere,
            adds_trial: self.adds_trial,
            written: self.written.clone(),
            is_present: false,
            is_revoked: false,
            ended_by: Vec::new(),
        }
    }
}

impl std::fmt::Debug for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "revision {} of {}", self.number, self.service)
    }
}
