//! Messages about single results. They are no problems, so no ledger has them, and nothing repeats them.

use hedgerow::net::{AskError, random_seed};

use super::{Alerts, Purpose};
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
        self.send_once(target, Purpose::News, |alerts| {
            let id = data_encoding::HEXLOWER.encode(&random_seed()[..8]);
            Message::news(&alerts.status, id, news)
        });
    }
}
