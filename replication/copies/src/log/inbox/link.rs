//! The direct link of a session: its thread receives the commits of the active's file server.

use std::io;
use std::net::{Shutdown, TcpStream};

use hedgerow_files::direct::{Key, StandbyEnd};

use super::{Mailbox, Session, Shared};
use crate::locked;
use crate::log::appender::InboxError;

impl Mailbox {
    pub(super) fn close_link(&mut self) {
        self.new_link = None;
        if let Some(socket) = self.link.take() {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl Session {
    /// Gives a direct link to the session, in the place of the one before.
    pub(in crate::log) fn post_link(&self, socket: TcpStream, key: Key) -> io::Result<()> {
        let mut mailbox = self.mailbox();
        mailbox.close_link();
        if !mailbox.is_closed {
            (mailbox.link, mailbox.new_link) = (Some(socket.try_clone()?), Some((socket, key)));
            self.posted.notify_one();
        }
        Ok(())
    }

    /// Writes, syncs and confirms the records of a direct link, until that is closed. Only the inbox gives an error: without
    /// the link, the records come through the agents.
    pub(super) fn serve_link(
        &self,
        socket: TcpStream,
        key: &Key,
        shared: &Shared,
    ) -> Result<(), InboxError> {
        let Ok(mut link) = StandbyEnd::accept(socket, key) else { return Ok(()) };
        while let Ok((at, records)) = link.receive() {
            let mut appender = locked(shared);
            let Some(appender) = appender.as_mut() else { break };
            self.append(appender, at, records)?;
            if link.has_more() {
                continue;
            }

            // The active learns of this from its file server, so the stream stays asleep.
            let (synced, written) = appender.commit(true)?;
            self.receipt.send_if_modified(|receipt| {
                (receipt.synced, receipt.written) = (Some(synced), Some(written));
                false
            });
            // The end of the session closes the socket, so no receipt follows it. An error ends the next `receive`.
            let _ = link.confirm(synced);
            appender.record_receipt();
        }
        Ok(())
    }
}
