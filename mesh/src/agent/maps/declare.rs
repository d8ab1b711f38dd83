//! Orders the service of the maps when the first board needs it. That board itself may lack an operator's key.

use std::time::Duration;

use hedgerow_core::interface::io::Command;
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::Name;

use super::{NAME, SERVICE};
use crate::agent::Client;
use crate::board::home::{Home, KeyFile};
use crate::board::operator::{Operator, random_nonce};
use crate::runtime::hosts;

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Each write is committed, so other checkpoints only show that the copy is current.
const EVERY_MS: u32 = 5000;

impl Client {
    /// Without a `given` key, it uses that of the data folder, if there is one.
    pub(crate) async fn declare_maps(self, given: Option<Operator>) {
        let (mut boards, mut delay, mut refusal) =
            (self.application.boards.subscribe(), RETRY_MIN, String::new());
        while boards
            .wait_for(|all| all.values().any(|it| it.is_up && it.meta.contains_key(NAME)))
            .await
            .is_ok()
        {
            if let Some(why) = self.order_maps(given.clone()).await.filter(|it| *it != refusal) {
                tracing::warn!("`{SERVICE}` does not run yet: {why}");
                refusal = why;
            }
            tokio::time::sleep(delay).await;
            delay = RETRY_MAX.min(delay * 3 / 2);
        }
    }

    /// Returns the refusal of the mesh.
    async fn order_maps(&self, given: Option<Operator>) -> Option<String> {
        let is_missing = self.query(|_, node| {
            node.directory()
                .newest()
                .is_some_and(|it| it.table.rows.iter().all(|row| *row.service != *SERVICE))
        });
        is_missing.await.ok()?.then_some(())?;
        let stored = |this: &Self| {
            let home = Home::at(&this.home);
            given.or_else(|| Operator::read(&home, home.key(KeyFile::Operator).ok()?).ok())
        };
        let mut spec = hosts::default_spec(Name::capped(SERVICE));
        spec.replicate.every_ms = EVERY_MS;
        let order =
            self.read_disk(stored).await??.sign(random_nonce(), Action::Run(spec.into())).ok()?;
        Some(self.answer(Command::Order(order.into())).await.err()?.to_string())
    }
}
