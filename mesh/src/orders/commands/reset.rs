//! Resets a volume of a service, or the other files of its containers.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::trust::remote::Verb;

use crate::orders::states::{boards_for, is_active_of, of_board};
use crate::orders::{Error, Orders, Result};
use crate::remote::pipe::Pipe;
use crate::remote::reset::Request;

impl Orders {
    /// Sets a volume of a stopped instance aside, so that it begins as a new one. With `is_dry_run`, it only checks the
    /// name, and the instance may run.
    ///
    /// # Errors
    /// There is no such writable volume, or its board does not answer or lacks the space.
    #[doc(hidden)]
    pub async fn reset_volume(
        &self,
        of: &InstanceView,
        volume: &str,
        is_dry_run: bool,
    ) -> Result<()> {
        let request = if is_dry_run { Request::Check } else { Request::Volume };
        self.reset(of, &request(volume.to_owned())).await
    }

    /// As [`Orders::reset_volume`], but the new volume gets no files of an image. It keeps its owner and its mode.
    ///
    /// # Errors
    /// As for [`Orders::reset_volume`].
    #[doc(hidden)]
    pub async fn empty_volume(&self, of: &InstanceView, volume: &str) -> Result<()> {
        self.reset(of, &Request::EmptyVolume(volume.to_owned())).await
    }

    /// Lets the containers of a service lose their files outside of volumes at the next start, as new containers do.
    #[doc(hidden)]
    pub async fn discard_layers(&self, service: &str) {
        for view in self.instances_of(service).await.unwrap_or_default() {
            // A board of release 0.4.0 keeps no such files, and after a takeover they are gone anyway.
            let _ = self.reset(&view, &Request::Layers).await;
        }
    }

    async fn reset(&self, view: &InstanceView, request: &Request) -> Result<()> {
        let boards = boards_for(&self.session, std::slice::from_ref(view)).await?.own;
        let board = boards.iter().find(|board| is_active_of(view, board)).ok_or_else(|| {
            Error::refused("unreachable", format!("the board of {} is down", view.instance))
        })?;

        let begun = self.session.task_for(board.node, &view.instance, Verb::Reset, request).await?;
        let ended = match begun {
            Ok(channel) => Pipe::of_asker(&channel).without_work_limit().expect_json().await,
            Err(error) => Err(error),
        };
        ended.map_err(|error| Error::Refused(of_board(board, error)))
    }
}
