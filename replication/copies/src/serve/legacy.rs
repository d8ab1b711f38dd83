//! Sends a state to a board that knows only version 1 of the bulk protocol.

pub(crate) mod spool;

use std::io;
use std::sync::Mutex;

use hedgerow_core::base::bounded::Blob;
use hedgerow_network::pace::{Pace, WINDOW_BYTES_MIN};
use tokio::sync::Notify;

use super::{Refusal, Sending, credited, paced, refuse, while_waiting};
use crate::messages::{
    Incoming, MISSING_BYTES_MAX, Outgoing, Request, Response, SILENCE_TIMEOUT, WireError,
};
use crate::serve::legacy::spool::Packed;

impl Sending<'_> {
    pub(super) async fn segments(
        &self,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
    ) -> Result<(), WireError> {
        let want = self.want.clone();
        let packed =
            &match while_waiting(outgoing, self.pack(move |worker| Packed::of(worker, &want)))
                .await?
            {
                Ok(packed) => packed,
                Err(why) => return refuse(outgoing, &why).await,
            };
        let header = packed.header.bytes();
        let header_bytes = u32::try_from(header.len()).unwrap_or(u32::MAX);
        // For a small transfer it is not worth asking first which segments the peer has already.
        let total_bytes = header.len() as u64 + packed.header.packed_bytes();
        let all = total_bytes <= WINDOW_BYTES_MIN;
        outgoing.send(&Response::Begin { header_bytes, all }).await?;
        if all {
            let indices: Vec<usize> = (0..packed.count()).collect();
            self.flow(packed, incoming, outgoing, pace, Some(header), &indices).await?;
        } else {
            self.flow(packed, incoming, outgoing, pace, Some(header), &[]).await?;
            let missing = match incoming.receive(SILENCE_TIMEOUT).await? {
                Some(Request::Missing(missing)) => missing,
                Some(_) => return Err(WireError::Garbled("no list of what is missing".to_owned())),
                None => return Ok(()),
            };
            let indices = Self::listed(packed, &missing)?;
            self.flow(packed, incoming, outgoing, pace, None, &indices).await?;
        }
        Ok(())
    }

    fn listed(packed: &Packed, missing: &Blob<MISSING_BYTES_MAX>) -> Result<Vec<usize>, WireError> {
        let is_set = |index: &usize| {
            missing.get(index / 8).is_some_and(|byte| byte & (1 << (index % 8)) != 0)
        };
        let listed: Vec<usize> = (0..missing.len() * 8).filter(is_set).collect();
        match listed.last() {
            Some(last) if *last >= packed.count() => {
                Err(WireError::Garbled(format!("segment {last} was never listed")))
            }
            _ => Ok(listed),
        }
    }

    /// Sends these bytes and these segments, never more at a time than the window allows. Returns when the
    /// peer has consumed them all.
    async fn flow(
        &self,
        packed: &Packed,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
        first: Option<&[u8]>,
        indices: &[usize],
    ) -> Result<(), WireError> {
        let bytes = first.map_or(0, <[u8]>::len) as u64
            + indices.iter().map(|index| packed.len(*index)).sum::<u64>();
        let end = pace.sent() + bytes;
        let (pace, credit) = (Mutex::new(pace), Notify::new());
        let write = async {
            if let Some(first) = first {
                paced(outgoing, &pace, &credit, first).await?;
            }
            for index in indices {
                if !self.server.may_fetch(self.want, &self.peer) {
                    return Err(io::Error::other(Refusal::NotAllowed).into());
                }
                let segment = packed.segment(*index).await?;
                paced(outgoing, &pace, &credit, &segment).await?;
            }
            Ok(())
        };
        let read = credited(incoming, &pace, &credit, end - bytes..end);
        tokio::try_join!(write, read).map(drop)
    }
}
