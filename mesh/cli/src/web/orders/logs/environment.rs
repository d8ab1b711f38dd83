//! Hides the values of a service's environment in its output, for tokens with the role `read`.

use hedgerow::orders::{Error, Hider};
use hedgerow_core::base::id::Digest16;

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::service::logs::Sent;
use crate::web::orders::work::ask;
use crate::web::problem::Problem;

/// The environment of a service, in all its revisions.
pub(super) struct Environment {
    context: Context,
    /// A service, or an instance such as `web.2`.
    name: ShortName,
    known: Known,
}

#[derive(Default)]
struct Known {
    /// The epoch and the specification of each instance before the revisions were read. Empty: unknown.
    versions: Vec<(u64, Digest16)>,
    hiders: Vec<Hider>,
}

impl Environment {
    pub(super) fn new(context: &Context, name: ShortName) -> Self {
        Self { context: context.clone(), name, known: Known::default() }
    }

    /// Hides the values in these lines, also those of an update since the last call.
    ///
    /// # Errors
    /// The values are unknown. The lines must not be shown then.
    pub(super) async fn hide(&mut self, lines: Vec<&mut Sent>) -> Result<(), Problem> {
        if lines.is_empty() {
            return Ok(());
        }
        let (name, known) = (self.name.to_name(), std::mem::take(&mut self.known));
        self.known = ask(&self.context, async move |it| known.refreshed(it, &name).await).await?;
        for line in lines {
            for hider in &self.known.hiders {
                line.text = hider.output(&line.text);
            }
        }
        Ok(())
    }
}

impl Known {
    async fn refreshed(self, context: &Context, name: &str) -> Outcome<Self> {
        let orders = context.orders();
        let views = orders.instances_of(name).await?;
        let versions: Option<Vec<_>> = views.iter().map(|it| Some((it.epoch, it.spec?))).collect();
        let versions = versions.unwrap_or_default();
        if !versions.is_empty() && versions == self.versions {
            return Ok(self);
        }
        let service = views.first().map_or(name, |it| it.service());
        let revisions = orders.revisions_for_logs(service).await.map_err(unknown)?;
        let mut hiders: Vec<Hider> = revisions.iter().map(Hider::strict).collect();
        hiders.dedup_by(|a, b| a.secrets() == b.secrets());
        Ok(Self { versions, hiders })
    }
}

fn unknown(error: Error) -> Failure {
    let mut failure = Failure::from(error);
    failure.message = format!(
        "this log needs a token with the role `operate`, because the values of the environment cannot be hidden: {}",
        failure.message
    );
    failure
}
