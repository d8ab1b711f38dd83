//! Which services get the write log although their file does not ask for it.
//!
//! The order contains this decision, because all boards of a service must agree. Such an order has the log and the
//! engine `Auto`. A file that asks for the log gives the engine `Folder`. An order with the engine `Snapshots` gets a log
//! whose fsyncs wait for no standby.

use hedgerow_core::service::spec::{Commit, Engine, Fsync, NO_HISTORY, ServiceSpec};
use hedgerow_core::wire::{WIRE_IN_PLACE, WIRE_LOG};

use super::image_volumes::has_data;
use super::revisions::History;
use super::{Result, Session};

/// A service gets the log when it first has data. After an order without the log, the log stays off until a file
/// asks for it.
pub(super) async fn add_default_log(
    session: &Session,
    spec: &mut ServiceSpec,
    history: &History,
) -> Result<()> {
    let had_log = history.current().is_some_and(|it| it.spec.later.log.is_some());
    if spec.later.engine == Engine::Snapshots {
        // An older board makes snapshots for an order without the log, so its order stays the same.
        if can_have_log(spec)
            && has_data(session, spec).await.unwrap_or(had_log)
            && (had_log || session.wire().await? >= WIRE_IN_PLACE)
        {
            spec.later.log = Some(Fsync::Local);
        }
        return Ok(());
    }

    // An image that only other boards have changes nothing.
    if !(spec.gains_from_log() && has_data(session, spec).await.unwrap_or(had_log)) {
        let is_lost = had_log && spec.leaves_engine_open();
        if is_lost && spec.later.placement.spare == Some(0) {
            session.note(&format!(
                "Without a standby, {} needs no write log. If you give it a standby again, set `replicate.engine` to \"log\".",
                spec.name
            ));
        } else if is_lost {
            session.warn(&format!(
                "With these settings, {} loses its write log. To get it back later, set `replicate.engine` to \"log\".",
                spec.name
            ));
        }
        return Ok(());
    }

    let has_log = match history.current().map(|it| &it.spec) {
        Some(current) if had_log || !current.may_lack_data() => had_log,
        Some(current)
            if spec.may_lack_data() && has_data(session, current).await != Some(false) =>
        {
            false
        }
        Some(_) => all_know_log(session, spec).await?,
        None => match session.find(&spec.name).await? {
            Some(instance) => !instance.fsync.is_empty(),
            None => all_know_log(session, spec).await?,
        },
    };

    // Commits protect the data themselves. The log saves each of them from reading whole files.
    let commits = spec.replicate.commit == Commit::Standby;
    spec.later.log = has_log.then_some(if commits { Fsync::Local } else { Fsync::Standby });
    Ok(())
}

/// Older boards cannot read the refusal of a default history, and keep none. Nor does a service without the log.
pub(super) async fn drop_needless_refusal(session: &Session, spec: &mut ServiceSpec) -> Result<()> {
    let has_log = spec.later.log.is_some();
    let refuses = spec.later.extensions.get(NO_HISTORY).is_some();
    if !refuses || has_log && session.wire().await? >= WIRE_IN_PLACE {
        return Ok(());
    }
    spec.later.extensions.set(NO_HISTORY, None).expect("the list gets shorter");
    if has_log {
        session.warn(&format!(
            "A board has an older release. When all boards are updated, run this file again: otherwise {} keeps hourly and \
             daily snapshots from then on.",
            spec.name
        ));
    }
    Ok(())
}

async fn all_know_log(session: &Session, spec: &ServiceSpec) -> Result<bool> {
    let knows = session.wire().await? >= WIRE_LOG;
    if !knows {
        session.note(&format!(
            "{} gets no write log, because a board has an older release. When all boards are updated, set \
             `replicate.engine` to \"log\".",
            spec.name
        ));
    }
    Ok(knows)
}

fn can_have_log(spec: &ServiceSpec) -> bool {
    let keeps_more = spec.containers().is_some_and(|all| all.memory || all.disk);
    spec.state.is_some() && !spec.is_hosted() && !keeps_more
}

#[cfg(test)]
mod tests {
    use crate::orders::ServiceFile;

    #[test]
    fn only_services_with_data_and_a_fenced_standby_get_the_log() {
        let gains = |keys: &str| {
            let file = ServiceFile::of_text(String::new(), &format!("name = 'a'\n{keys}"));
            file.unwrap().spec.gains_from_log()
        };
        let (process, container) =
            ("command = ['a']\nstate = 's'", "image = 'a'\nvolumes = ['v:/v']");
        assert!(gains(process) && gains(container));
        assert!(gains(&format!("{process}\nreplicate.commit = 'standby'")));
        assert!(!gains("command = ['a']") && !gains("image = 'a'\nreplicas = 2"));
        assert!(gains("image = 'a'"), "its image may name a volume");
        assert!(!gains(&format!("{container}\nkeep = 'disk'")));
        for key in [
            "replicate.engine = 'folder'",
            "replicate.engine = 'snapshots'",
            "replicate.fsync = 'local'",
            "on_isolation = 'keep-running'",
            "spare = 0",
        ] {
            assert!(!gains(&format!("{process}\n{key}")), "{key}");
        }
    }
}
