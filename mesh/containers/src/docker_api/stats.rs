//! The statistics of a container. Each sample is requested from the container's supervisor, so nothing is measured or
//! sent while no client asks.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::view::Entry;
use crate::supervisor_socket::AgentLink;
use crate::usage::{self, Usage};

/// The time between two samples, as with Docker.
const INTERVAL: Duration = Duration::from_secs(1);

/// The samples of one run of a container.
pub(super) struct Samples {
    agent_link: Arc<AgentLink>,
    entry: Entry,
    last: Option<(Timestamp, Usage)>,
}

impl Samples {
    pub(super) fn new(agent_link: Arc<AgentLink>, entry: Entry) -> Self {
        Self { agent_link, entry, last: None }
    }

    /// The next sample in Docker's JSON. None: it cannot be measured, or the container has restarted.
    pub(super) async fn next(&mut self) -> Option<Value> {
        if self.last.is_some() {
            sleep(INTERVAL).await;
        }
        let (usage, now, mut all) = (self.measure().await?, Timestamp::now(), empty(&self.entry));
        (all["read"], all["cpu_stats"]) = (now.to_string().into(), cpu(&usage));
        if let Some((then, before)) = &self.last {
            if before.run != usage.run {
                return None;
            }
            (all["preread"], all["precpu_stats"]) = (then.to_string().into(), cpu(before));
        }
        if let Some((bytes, inactive)) = usage.memory {
            all["memory_stats"] = json!({ "usage": bytes, "stats": { "inactive_file": inactive } });
        }
        for (name, (received, sent)) in &usage.interfaces {
            all["networks"][name] = json!({ "rx_bytes": received, "tx_bytes": sent });
        }
        self.last = Some((now, usage));
        Some(all)
    }

    async fn measure(&self) -> Option<Usage> {
        let (Entry { instance, container, .. }, group) = (&self.entry, &self.agent_link.group);
        let plan = group.plan();
        if *instance == plan.service {
            let planned = plan.containers.iter().find(|it| it.container.name == *container);
            return Usage::of(group, planned?);
        }
        let all = self.agent_link.usage_of(instance).await?;
        Usage::deserialize(all.get(container)?.get(usage::KEY)?).ok()
    }
}

/// The statistics of a container that does not run.
pub(super) fn empty(entry: &Entry) -> Value {
    json!({
        "id": entry.id,
        "name": format!("/{}", entry.name),
        "cpu_stats": { "cpu_usage": {} },
        "precpu_stats": { "cpu_usage": {} },
        "memory_stats": {},
    })
}

fn cpu(usage: &Usage) -> Value {
    json!({
        "cpu_usage": { "total_usage": usage.cpu_ns },
        "system_cpu_usage": usage.board_cpu_ns,
        "online_cpus": usage.cores,
    })
}
