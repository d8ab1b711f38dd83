//! The answers to the commits of a service.

use crate::interface::io::{CommitOutcome, Effect};
use crate::parts::call_context::CallContext;
use crate::parts::copies::Copies;
use crate::service::order::Instance;

impl Copies {
    /// Answers the commits whose state is on every required board.
    pub(super) fn answer_commits(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(source) = self.sources.get_mut(instance) else { return };
        let epoch = source.hosting.epoch;
        let held = source
            .hosting
            .required
            .iter()
            .map(|node| ctx.holdings.confirmed(instance, node).filter(|id| id.epoch == epoch))
            .min()
            .flatten();
        let Some(held) = held else { return };
        source.commits.retain(|commit| {
            let done = commit.capture_seq.is_some_and(|part| part <= held.seq);
            if done {
                let (instance, ticket) = (instance.clone(), commit.ticket);
                let outcome = CommitOutcome::Ok(held.seq);
                ctx.out.push(Effect::Commit { instance, ticket, outcome });
            }
            !done
        });
    }

    pub(super) fn give_up_late_commits(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(source) = self.sources.get_mut(instance) else { return };
        let outcome = match source.hosting.required.is_empty() {
            true => CommitOutcome::Unprotected,
            false => CommitOutcome::Unknown,
        };
        let now = ctx.now;
        source.commits.retain(|commit| {
            let late = commit.until.is_some_and(|until| until <= now);
            if late {
                let (instance, ticket) = (instance.clone(), commit.ticket);
                ctx.out.push(Effect::Commit { instance, ticket, outcome });
            }
            !late
        });
    }

    /// The epoch ended, so this board cannot know whether the commits are kept.
    pub(super) fn end(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        outcome: CommitOutcome,
    ) {
        let Some(source) = self.sources.get_mut(instance) else { return };
        for commit in core::mem::take(&mut source.commits) {
            let (instance, ticket) = (instance.clone(), commit.ticket);
            ctx.out.push(Effect::Commit { instance, ticket, outcome });
        }
    }
}
