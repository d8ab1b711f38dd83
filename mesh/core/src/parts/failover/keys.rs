//! The keys for [secrets](crate::trust::secrets) go to the boards that the placement table names for a service, and to
//! no others (rule `orders-for-their-boards`).
//!
//! A board asks the other boards of its row, the actives of other instances, and the origin: the board on which the
//! order was given. So the origin may be off once one board of the service has the key, and a board that joins later
//! can still become the standby.

use core::time::Duration;
use std::collections::BTreeMap;

use super::Failover;
use crate::base::id::{Digest16, NodeId};
use crate::base::machine::Time;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::Purpose;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::table::Row;
use crate::trust::secrets::{KeptKeys, Secrets, SecretsKey};
use crate::wire::failover::{Key, WantKey};

/// A start or a check waits for a key for this time. Then it fails, so that the operator learns the reason.
pub(super) const KEY_TIMEOUT: Duration = Duration::from_secs(5);
/// The link to the ordering board outlasts the longest pause between two tries.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);
/// This many other instances of the service are asked, too.
const SIBLINGS_ASKED_MAX: usize = 3;

/// The keys of this board, for rows of the table only.
#[derive(Debug, Default)]
pub(super) struct Keys {
    known: BTreeMap<Instance, KeptKeys>,
    /// The keys that this board has asked for, and since when.
    wanted: BTreeMap<Instance, (Digest16, Time)>,
    /// The keys of new versions that no row names yet. They must not push the key of the running version out of `known`.
    next: BTreeMap<Instance, SecretsKey>,
}

impl Keys {
    /// Asks for the key of this row if it is missing. Returns whether to wait for it.
    pub(super) fn wait(&mut self, ctx: &mut CallContext<'_>, row: &Row) -> bool {
        let secrets = ctx.specs.get(&row.spec).and_then(|spec| spec.later.secrets.as_ref());
        let Some(&Secrets { origin, id, .. }) = secrets else { return false };
        let want = WantKey { instance: row.instance(), origin, id };
        if let Some(key) = self.find(ctx, &want) {
            self.keep(ctx, &want.instance, key);
            return false;
        }
        ctx.links.want_until(origin, ctx.now + LINK_HOLD_TIME, ctx.now);
        let rows = ctx.directory.newest().map(|newest| newest.table.rows_of(&row.service));
        let siblings = rows
            .into_iter()
            .flatten()
            .filter(|it| it.spec == row.spec && it.ordinal != row.ordinal);
        let siblings: Vec<NodeId> = siblings.map(|it| it.active).take(SIBLINGS_ASKED_MAX).collect();
        siblings
            .iter()
            .for_each(|board| ctx.links.want_until(*board, ctx.now + LINK_HOLD_TIME, ctx.now));
        for board in [origin, row.active].into_iter().chain(row.standby).chain(siblings) {
            ctx.send(board, want.clone());
        }
        let asked = self.wanted.get(&want.instance).filter(|(wanted, _)| *wanted == id);
        let since = asked.map_or(ctx.now, |(_, since)| *since);
        self.wanted.insert(want.instance, (id, since));
        ctx.now < since + KEY_TIMEOUT
    }

    /// Whether this board can read a new version. If not, it asks the board on which the order was given.
    pub(super) fn has_next(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        spec: &ServiceSpec,
    ) -> bool {
        let Some(Secrets { origin, id, .. }) = spec.later.secrets else { return true };
        let want = WantKey { instance: instance.clone(), origin, id };
        if let Some(key) = self.find(ctx, &want) {
            self.next.insert(want.instance, key);
            return true;
        }
        ctx.links.want_until(origin, ctx.now + LINK_HOLD_TIME, ctx.now);
        ctx.send(origin, want);
        false
    }

    /// The keys that this board has for the service of an instance.
    fn of(&self, instance: &Instance) -> impl Iterator<Item = &SecretsKey> {
        let with = |ordinal| Instance { ordinal, ..instance.clone() };
        let known = self.known.range(with(0)..=with(u16::MAX)).flat_map(|(_, keys)| keys);
        known.chain(self.next.range(with(0)..=with(u16::MAX)).map(|(_, key)| key))
    }

    /// Forgets the keys of services that were removed.
    pub(super) fn follow_table(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest() else { return };
        self.wanted.retain(|instance, _| newest.table.row(instance).is_some());
        self.next.retain(|instance, _| newest.table.row(instance).is_some());
        let gone = self.known.keys().filter(|instance| newest.table.row(instance).is_none());
        for instance in gone.cloned().collect::<Vec<_>>() {
            self.known.remove(&instance);
            ctx.persist(Record::Key(instance, KeptKeys::new()), Purpose::Memory);
        }
    }

    fn keep(&mut self, ctx: &mut CallContext<'_>, instance: &Instance, key: SecretsKey) {
        let kept = self.known.entry(instance.clone()).or_default();
        if kept.first() != Some(&key) {
            *kept = KeptKeys::capped([key].into_iter().chain(kept.first().cloned()));
            ctx.persist(Record::Key(instance.clone(), kept.clone()), Purpose::Memory);
        }
    }

    fn find(&self, ctx: &CallContext<'_>, want: &WantKey) -> Option<SecretsKey> {
        match want.origin == ctx.me.id() {
            true => Some(SecretsKey::derive(ctx.me.keypair(), &want.instance.service, want.id)),
            false => self.of(&want.instance).find(|key| key.id == want.id).cloned(),
        }
    }
}

impl Failover {
    /// Takes the keys from the journal.
    #[must_use]
    pub(crate) fn with_keys(mut self, known: BTreeMap<Instance, KeptKeys>) -> Self {
        self.keys.known = known;
        self
    }

    /// The specification with its secrets. None: this board does not have their key.
    pub(crate) fn decrypt(&self, instance: &Instance, spec: &ServiceSpec) -> Option<ServiceSpec> {
        match spec.later.secrets {
            None => Some(spec.clone()),
            Some(_) => self.keys.of(instance).find_map(|key| spec.decrypt(key)),
        }
    }

    /// The key with this id, if this board keeps it for the service of the instance.
    pub(crate) fn key(&self, instance: &Instance, id: Digest16) -> Option<&SecretsKey> {
        self.keys.of(instance).find(|key| key.id == id)
    }

    pub(crate) fn on_want_key(&self, ctx: &mut CallContext<'_>, from: NodeId, want: WantKey) {
        let row = self.row(ctx, &want.instance);
        if row.is_some_and(|row| ctx.is_holder(&row, from))
            && let Some(key) = self.keys.find(ctx, &want)
        {
            ctx.send(from, Key { instance: want.instance, key });
        }
    }

    pub(crate) fn on_key(&mut self, ctx: &mut CallContext<'_>, Key { instance, key }: Key) {
        if self.new_version(&instance).is_some_and(|(_, spec)| spec.decrypt(&key).is_some()) {
            self.keys.next.insert(instance.clone(), key.clone());
            self.check_new_version(ctx, &instance);
        }
        let spec = self.row(ctx, &instance).and_then(|row| ctx.specs.get(&row.spec));
        if !self.keys.wanted.contains_key(&instance)
            || spec.and_then(|it| it.decrypt(&key)).is_none()
        {
            return;
        }
        self.keys.wanted.remove(&instance);
        self.keys.keep(ctx, &instance, key);
        if let Some(ability) = self.abilities.get_mut(&instance) {
            ability.check_soon(ctx.now);
        }
        self.start_if_allowed(ctx, &instance);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Fixture;
    use super::*;
    use crate::base::bounded::{List, Text};
    use crate::interface::io::Effect;
    use crate::parts::call_context::samples::board;
    use crate::service::order::Action;
    use crate::service::order::samples::{order, spec};
    use crate::state::table::samples::row;
    use crate::wire::Message;

    #[test]
    fn a_standby_keeps_only_the_right_key_and_gives_it_only_to_the_boards_of_the_row() {
        let mut bench = Fixture::new();
        let (me, active, other) = (bench.me, bench.one, bench.two);
        let origin = board(1, |_| ());
        let env = List::capped([(Text::capped("PASSWORD"), Text::capped("tulip"))]);
        let spec = ServiceSpec { env, ..spec() }.encrypt(origin.keypair()).unwrap();
        let id = spec.later.secrets.as_ref().unwrap().id;
        let hash = bench.test_board.specs.put(order(1, Action::Run(spec.clone().into()))).unwrap();
        let row = Row { spec: hash, ..row("kv", active, Some(me)) };
        let want = WantKey { instance: row.instance(), origin: active, id };
        let key = |of| Key {
            instance: row.instance(),
            key: SecretsKey::derive(origin.keypair(), of, id),
        };
        bench.learn_table(0, vec![row.clone()]);
        assert!(bench.sent(0, Failover::handle_timeout).contains(&(active, want.clone().into())));

        assert_eq!(bench.act(1, |f, ctx, _| f.on_key(ctx, key("other"))), []);
        let kept = bench.act(1, |f, ctx, _| f.on_key(ctx, key("kv")));
        assert!(matches!(kept[..], [Effect::Persist { record: Record::Key(..), .. }]));

        let asks = |bench: &mut Fixture| {
            bench.sent(2, |f, ctx, _| f.on_want_key(ctx, other, want.clone()))
        };
        assert_eq!(asks(&mut bench), []);
        bench.learn_table(2, vec![Row { fill: Some(other), ..row.clone() }]);
        assert_eq!(asks(&mut bench), [(other, Message::Key(key("kv")))]);

        bench.learn_table(3, Vec::new());
        assert_eq!(bench.failover.decrypt(&row.instance(), &spec), None, "it was removed");
    }
}
