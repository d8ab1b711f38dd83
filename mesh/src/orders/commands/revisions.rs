//! `history` and `show`: the services of the mesh, and their revisions.

use crate::orders::{Orders, Result, Revision, everywhere, history};

impl Orders {
    /// The names of all services, also those that run everywhere but not on this board.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn services(&self) -> Result<Vec<String>> {
        Ok(self.services_with_doubt().await?.0)
    }

    /// As [`Orders::services`], with a warning if the list may be incomplete.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn services_with_doubt(&self) -> Result<(Vec<String>, Option<String>)> {
        history::services(&self.session).await
    }

    /// The services that a release runs everywhere, with no order in its place.
    pub async fn released_everywhere(&self) -> Vec<String> {
        let status = everywhere::known_status(&self.session).await.unwrap_or_default();
        let releases = status.releases.into_iter().map(|it| it.release);
        let everywhere =
            releases.filter(|it| it.kind == hedgerow_updates::Kind::Everywhere && !it.is_removal());
        everywhere.map(|it| it.name).filter(|name| !status.decrees.contains_key(name)).collect()
    }

    /// The revisions of a service, oldest first. There is at least one.
    ///
    /// # Errors
    /// There is no such service, no board that has its revisions answers, or this folder has no operator's key.
    pub async fn revisions(&self, service: &str) -> Result<Vec<Revision>> {
        Ok(history::known(&self.session, service).await?.revisions)
    }

    /// The revisions whose values may be in the logs that this folder can read. There is at least one. Without an
    /// operator's key, these are the revisions that its board has or may fetch.
    ///
    /// # Errors
    /// As for [`Orders::revisions`]. A missing key is an error only if the board knows no revision.
    pub async fn revisions_for_logs(&self, service: &str) -> Result<Vec<Revision>> {
        let Err(no_key) = self.operator().await else { return self.revisions(service).await };
        let (status, views) =
            (self.session.board.status().await?, self.session.views_of(service).await?);
        // Other boards answer only a board that the placement table names for the service.
        let is_named =
            views.iter().any(|it| !it.is_everywhere() && it.boards.contains(&status.node));
        let boards = if is_named { history::boards_of(&status, &views) } else { vec![status.node] };
        let member = self.clone().as_member().session;
        let history = history::history_on(&member, &boards, service, &views).await?;
        if history.revisions.is_empty() { Err(no_key) } else { Ok(history.revisions) }
    }

    /// The revision that a service has now.
    ///
    /// # Errors
    /// As for [`Orders::revisions`], or no board has the current order.
    pub async fn present_revision(&self, service: &str) -> Result<Revision> {
        history::present(&self.session, service).await
    }

    /// Stores revisions from another mesh on the boards of their services, which must exist.
    ///
    /// # Errors
    /// No board of a service takes them, or this folder has no operator's key.
    pub async fn import_revisions(&self, revisions: &[Revision]) -> Result<()> {
        for revision in revisions {
            history::store(&self.session, revision).await?;
        }
        Ok(())
    }
}
