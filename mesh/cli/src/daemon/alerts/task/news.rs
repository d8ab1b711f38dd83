//! Messages about single results. They are no problems, so no ledger has them, and nothing repeats them.

use hedgerow::net::{AskError, random_seed};
use hedgerow_sys::tasks::SpawnTask as _;

use super::test_message::DELIVERIES_MAX;
use super::{Alerts, Delivered, Purpose};
use crate::daemon::alerts::deliver::deliver;
use crate::daemon::alerts::message::{Message, News};
use crate::daemon::alerts::overview;
use crate::daemon::alerts::reports::Publication;

impl Alerts {
    /// Lets the present sender of each target deliver the news.
    pub(super) async fn spread(&mut self, news: News) -> Result<(), AskError> {
        for target in overview::targets(&self.status, &self.reports) {
            let Some(board) = target.boards.iter().find(|it| it.up).map(|it| it.node) else {
                continue;
            };
            if board == self.status.node {
                self.send_news(target.id, &news);
            } else {
                let news = news.bounded();
                self.publish(&Publication::News { target: target.id, board, news }).await?;
            }
        }
        Ok(())
    }

    pub(super) fn send_news(&mut self, target: String, news: &News) {
        let notifier =
            self.notifiers.get(&target).filter(|_| self.deliveries.len() < DELIVERIES_MAX);
        let Some(notifier) = notifier else { return };
        let id = data_encoding::HEXLOWER.encode(&random_seed()[..8]);
        let delivery =
            deliver(notifier.target.receiver.clone(), Message::news(&self.status, id, news));
        self.deliveries.spawn_boxed(async move {
            let failure = delivery.await.err().map(|it| it.to_string());
            Delivered { target, purpose: Purpose::News, failure }
        });
    }
}
