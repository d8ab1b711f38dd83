//! Finds the volumes that only the images of a service name, with `VOLUME`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hedgerow_containers::plan::{Defaults, Planned};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_RESUMES;

use super::Session;
use super::specs::volumes_of;
use crate::remote::pipe::Pipe;
use crate::remote::service_task;

/// Whether a service has data. None: that depends on an image which the board behind the API does not have.
pub(super) async fn has_data(session: &Session, spec: &ServiceSpec) -> Option<bool> {
    Some(!spec.may_lack_data() || !find(session, spec).await?.is_empty())
}

/// The names of the volumes that only images name. None: unknown.
pub(super) async fn find(session: &Session, spec: &ServiceSpec) -> Option<BTreeSet<String>> {
    let Some(all) = spec.containers() else { return Some(BTreeSet::new()) };
    session.require_wire(WIRE_RESUMES, "describe images").await.ok()?;
    let board = session.board.status().await.ok()?.nodes.iter().find(|it| it.me)?.node;
    let (named, mut mounted) = (volumes_of(&all), BTreeSet::new());
    for container in all.containers {
        let task = service_task(&spec.name, Verb::DescribeImage, &container.image.digest);
        let channel = session.begin(board, task.ok()?).await.ok()?;
        let volumes = Pipe::of_asker(&channel).expect_json().await.ok()?;
        let image = Defaults { volumes, ..Defaults::default() };
        mounted.extend(Planned { container, root: PathBuf::new(), image }.volumes());
    }
    Some(&mounted - &named)
}
