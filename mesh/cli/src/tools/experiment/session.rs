//! Checks lines against the mesh, and executes them. Both scripts and the shell use this module.

use std::collections::BTreeMap;

use hedgerow::orders::Progress;
use hedgerow_core::interface::io::InstanceView;
use tokio::time::sleep;

use super::clients::{Clients, Site};
use super::invalid_script;
use super::record::{Kind, Record, Recorder};
use super::script::{Line, Verb};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::board_lookup;
use crate::operations::power::{self, PowerArgs};
use crate::operations::service::{placement, route};

/// Checks that the services and boards of a line exist, without changing the mesh. Settings for the whole experiment
/// are stored in `record`.
pub(super) async fn check(context: &Context, verb: &Verb, record: &Recorder) -> Outcome {
    match verb {
        Verb::Clients(group) => {
            check_service(context, &group.service, record).await?;
            Site::of(context, group).await?;
        }
        Verb::Scale(service, _) | Verb::Route(service, _) => {
            check_service(context, service, record).await?;
        }
        Verb::Policy(service, _) => {
            if check_service(context, service, record).await?.scaling.is_none() {
                let advice = "add `scale = { max = 4 }` to its file, and run that";
                return Err(invalid_script(format!(
                    "{service} has no limits for a policy: {advice}"
                )));
            }
        }
        Verb::Power(name, action) => {
            context.orders().operator().await?;
            if board_lookup::board(context, name).await?.me && *action == power::Verb::Sleep {
                let why = format!("{name} gives the figures: run the experiment on another board");
                return Err(invalid_script(why));
            }
        }
        Verb::Title(title) => record.lock().title.clone_from(title),
        Verb::Target(target) => record.lock().target = Some(*target),
        Verb::Watts(boards, model) if boards.is_empty() => {
            record.lock().models.fallback = Some(*model)
        }
        Verb::Watts(boards, model) => {
            let mut own = Vec::new();
            for name in boards {
                own.push((board_lookup::board(context, name).await?.node, *model));
            }
            record.lock().models.own.extend(own);
        }
        Verb::Rps(..) | Verb::Sleep(_) | Verb::Mark(_) => {}
    }
    Ok(())
}

/// Returns one instance of the service. Each line about a service needs the operator's key.
async fn check_service(
    context: &Context,
    name: &ShortName,
    record: &Recorder,
) -> Outcome<InstanceView> {
    let orders = context.orders();
    orders.operator().await?;
    let instances = orders.instances_of(&name.to_name()).await?;
    let Some(first) = instances.into_iter().find(|it| it.service() == name.to_string()) else {
        let message =
            format!("no service is called `{name}`: `{}` lists them", context.command("ps"));
        return Err(Failure::new(Exit::NotFound, "not-found", message));
    };
    record.lock().services.insert(name.to_string());
    Ok(first)
}

/// An experiment that runs. Dropping it ends all clients at once.
pub(super) struct Session {
    /// A context that prints nothing by itself.
    pub(super) context: Context,
    pub(super) record: Recorder,
    groups: BTreeMap<ShortName, Clients>,
}

impl Session {
    pub(super) fn begin(context: &Context, record: Record) -> Self {
        let record = Recorder::begin(record, context.json);
        let warnings = record.clone();
        let context = context.for_caller(move |progress| {
            if let Progress::Warning(warning) = progress {
                warnings.note(Kind::Warning, warning);
            }
        });
        Self { context, record, groups: BTreeMap::new() }
    }

    /// Runs a line that has passed [`check`].
    pub(super) async fn run(&mut self, line: &Line) -> Outcome {
        let (context, record) = (&self.context, &self.record);
        if !line.verb.is_remark() {
            let kind = if matches!(line.verb, Verb::Sleep(_)) { Kind::Sleep } else { Kind::Step };
            record.note(kind, &line.text);
        }
        match &line.verb {
            Verb::Clients(group) => {
                let clients = Clients::start(context, group, record).await?;
                self.groups.insert(group.name.clone(), clients);
            }
            Verb::Rps(name, rate) => {
                self.groups.get(name).expect("the parser knows the names").set(rate.clone());
            }
            Verb::Sleep(time) => sleep(*time).await,
            Verb::Scale(service, count) => {
                let result = placement::scale_to(context, service, *count).await?;
                record.note(Kind::Done, &result.sentence);
            }
            Verb::Policy(service, policy) => {
                let result = placement::scale_by(context, service, policy).await?;
                record.note(Kind::Done, &result.sentence);
            }
            Verb::Power(board, action) => {
                let args = PowerArgs { board: board.clone(), action: *action, no_wait: false };
                record.note(Kind::Done, &power::order(context, &args).await?.sentence);
            }
            Verb::Route(service, steering) => {
                let result = route::steer(context, service, steering.clone()).await?;
                record.note(Kind::Done, &result.sentence);
            }
            Verb::Mark(text) => record.note(Kind::Mark, text),
            Verb::Title(_) | Verb::Target(_) | Verb::Watts(..) => {}
        }
        Ok(())
    }

    /// Stops all clients with the given function, and waits for their last reports.
    pub(super) async fn stop(&mut self, how: fn(&Clients)) {
        self.groups.values().for_each(how);
        for clients in self.groups.values_mut() {
            clients.ended().await;
        }
    }
}
