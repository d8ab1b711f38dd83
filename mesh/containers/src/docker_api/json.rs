//! Containers, events and networks in the JSON of Docker. Fields that could hold a secret are empty.

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::view::{Endpoint, Entry, id, now};

/// The API version that these formats follow. A request may name any version.
pub(super) const API_VERSION: &str = "1.44";
/// The Docker release that introduced `API_VERSION`. Some clients check this number.
const DOCKER_VERSION: &str = "25.0.0-hedgerow";

pub(super) fn version() -> Value {
    json!({
        "Platform": { "Name": "Hedgerow" },
        "Version": DOCKER_VERSION,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": "1.24",
        "Os": "linux",
    })
}

pub(super) fn info(view: &[Entry]) -> Value {
    let running = view.iter().filter(|it| it.description.condition.runs).count();
    json!({
        "Name": "hedgerow",
        "ServerVersion": DOCKER_VERSION,
        "OSType": "linux",
        "Containers": view.len(),
        "ContainersRunning": running,
        "ContainersPaused": 0,
        "ContainersStopped": view.len() - running,
        "Swarm": { "LocalNodeState": "inactive" },
    })
}

/// An entry of the list of containers.
pub(super) fn summary(entry: &Entry) -> Value {
    let description = &entry.description;
    let port =
        |(number, protocol): &(u16, String)| json!({ "PrivatePort": number, "Type": protocol });
    let status = match (description.condition.runs, entry.health()) {
        (true, None) => "Up".to_owned(),
        (true, Some("starting")) => "Up (health: starting)".to_owned(),
        (true, Some(health)) => format!("Up ({health})"),
        (false, _) if entry.state() == "restarting" => "Restarting".to_owned(),
        (false, _) => format!("Exited ({})", description.condition.exit_code.unwrap_or(0)),
    };
    json!({
        "Id": entry.id,
        "Names": [format!("/{}", entry.name)],
        "Image": description.image,
        "Command": "",
        "Created": entry.since_s,
        "State": entry.state(),
        "Status": status,
        "Labels": description.labels,
        "Ports": description.ports.iter().map(port).collect::<Value>(),
        "HostConfig": host_config(entry),
        "NetworkSettings": { "Networks": networks(entry) },
        "Mounts": [],
    })
}

/// All that is known about a container.
pub(super) fn details(entry: &Entry) -> Value {
    let description = &entry.description;
    let ports = |value: Value| -> Map<String, Value> {
        let names =
            description.ports.iter().map(|(number, protocol)| format!("{number}/{protocol}"));
        names.map(|name| (name, value.clone())).collect()
    };
    let since = i64::try_from(entry.since_s).ok().and_then(|it| Timestamp::from_second(it).ok());
    let since = since.unwrap_or_default().to_string();
    let mut state = json!({
        "Status": entry.state(),
        "Running": description.condition.runs,
        "Restarting": entry.state() == "restarting",
        "Paused": false,
        "ExitCode": description.condition.exit_code.unwrap_or(0),
        "StartedAt": since,
    });
    if let Some(health) = entry.health() {
        state["Health"] = json!({ "Status": health, "FailingStreak": 0, "Log": [] });
    }
    json!({
        "Id": entry.id,
        "Name": format!("/{}", entry.name),
        "Created": since,
        "Image": description.image,
        "State": state,
        "Config": {
            "Image": description.image,
            "Labels": description.labels,
            "ExposedPorts": ports(json!({})),
            "Env": description.env,
            "Tty": false,
        },
        "HostConfig": host_config(entry),
        "NetworkSettings": { "Ports": ports(Value::Null), "Networks": networks(entry) },
        "Mounts": [],
    })
}

fn host_config(entry: &Entry) -> Value {
    json!({ "NetworkMode": entry.networks.keys().next().map_or("none", String::as_str) })
}

fn networks(entry: &Entry) -> Map<String, Value> {
    let endpoint = |(name, net): (&String, &Endpoint)| {
        let endpoint = json!({
            "NetworkID": id(&[name]),
            "IPAddress": net.address,
            "IPPrefixLen": net.subnet.prefix_len(),
            "Gateway": net.gateway,
        });
        (name.clone(), endpoint)
    };
    entry.networks.iter().map(endpoint).collect()
}

pub(super) fn network(name: &str, net: &Endpoint) -> Value {
    let range = json!({ "Subnet": net.subnet.to_string(), "Gateway": net.gateway });
    json!({
        "Name": name,
        "Id": id(&[name]),
        "Scope": "local",
        "Driver": "bridge",
        "Internal": net.is_internal,
        "IPAM": { "Driver": "default", "Config": [range] },
        "Labels": {},
        "Options": {},
    })
}

pub(super) fn event(action: &str, entry: &Entry) -> Value {
    let (mut attributes, now) = (entry.description.labels.clone(), now());
    attributes.insert("name".to_owned(), entry.name.clone());
    attributes.insert("image".to_owned(), entry.description.image.clone());
    json!({
        "Type": "container",
        "Action": action,
        "Actor": { "ID": entry.id, "Attributes": attributes },
        "scope": "local",
        "time": now.as_secs(),
        "timeNano": u64::try_from(now.as_nanos()).unwrap_or(0),
        // Older clients read these fields.
        "status": action,
        "id": entry.id,
        "from": entry.description.image,
    })
}
