//! The options of `run` for data that exists already.

use hedgerow::orders::{Resume, Run};

use super::question;

#[derive(clap::Args, Debug)]
pub(crate) struct DataArgs {
    /// Continue although a volume with data is dropped, or an edited file is overwritten. That data is kept until `prune`.
    #[arg(long)]
    set_aside: bool,
    /// After `down` or `rm`: continue with the newest data that was set aside, or with the newest up to this epoch.
    #[arg(long, value_name = "EPOCH", require_equals = true)]
    resume: Option<Option<u64>>,
    /// After `down` or `rm`: begin without the data that was set aside.
    #[arg(long, conflicts_with = "resume")]
    fresh: bool,
}

impl DataArgs {
    pub(super) fn apply(&self, run: &mut Run, can_ask: bool) {
        run.set_aside = self.set_aside;
        run.resume = match self.resume {
            Some(epoch) => epoch.map_or(Resume::Newest, Resume::UpTo),
            None if self.fresh => Resume::Fresh,
            None if can_ask => Resume::Ask(question::resume),
            None => Resume::Warn,
        };
    }
}
