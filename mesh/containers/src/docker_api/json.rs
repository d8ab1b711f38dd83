//! Containers, events and networks in the JSON of Docker. Fields that could hold a secret are empty.

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::view::{Place, Shown, id, now};

/// The version of the API whose forms these are. A request may name any other one.
pub(super) const API_VERSION: &str = "1.44";
/// The release of Docker that has brought that version. Some clients compare it.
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

pub(super) fn info(view: &[Shown]) -> Value {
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
pub(super) fn summary(shown: &Shown) -> Value {
    let description = &shown.description;
    let port =
        |(number, protocol): &(u16, String)| json!({ "PrivatePort": number, "Type": protocol });
    let status = match (description.condition.runs, shown.health()) {
        (true, None) => "Up".to_owned(),
        (true, Some("starting")) => "Up (health: starting)".to_owned(),
        (true, Some(health)) => format!("Up ({health})"),
        (false, _) if shown.state() == "restarting" => "Restarting".to_owned(),
        (false, _) => format!("Exited ({})", description.condition.exit_code.unwrap_or(0)),
    };
    json!({
        "Id": shown.id,
        "Names": [format!("/{}", shown.name)],
        "Image": description.image,
        "Command": "",
        "Created": shown.since_s,
        "State": shown.state(),
        "Status": status,
        "Labels": description.labels,
        "Ports": description.ports.iter().map(port).collect::<Value>(),
        "HostConfig": host_config(shown),
        "NetworkSettings": { "Networks": networks(shown) },
        "Mounts": [],
    })
}

/// All that is known about a container.
pub(super) fn details(shown: &Shown) -> Value {
    let description = &shown.description;
    let ports = |value: Value| -> Map<String, Value> {
        let names =
            description.ports.iter().map(|(number, protocol)| format!("{number}/{protocol}"));
        names.map(|name| (name, value.clone())).collect()
    };
    let since = i64::try_from(shown.since_s).ok().and_then(|it| Timestamp::from_second(it).ok());
    let since = since.unwrap_or_default().to_string();
    let mut state = json!({
        "Status": shown.state(),
        "Running": description.condition.runs,
        "Restarting": shown.state() == "restarting",
        "Paused": false,
        "ExitCode": description.condition.exit_code.unwrap_or(0),
        "StartedAt": since,
    });
    if let Some(health) = shown.health() {
        state["Health"] = json!({ "Status": health, "FailingStreak": 0, "Log": [] });
    }
    json!({
        "Id": shown.id,
        "Name": format!("/{}", shown.name),
        "Created": since,
        "Image": description.image,
        "State": state,
        "Config": {
            "Image": description.image,
            "Labels": description.labels,
            "ExposedPorts": ports(json!({})),
            "Env": [],
            "Tty": false,
        },
        "HostConfig": host_config(shown),
        "NetworkSettings": { "Ports": ports(Value::Null), "Networks": networks(shown) },
        "Mounts": [],
    })
}

fn host_config(shown: &Shown) -> Value {
    json!({ "NetworkMode": shown.networks.keys().next().map_or("none", String::as_str) })
}

fn networks(shown: &Shown) -> Map<String, Value> {
    let endpoint = |(name, place): (&String, &Place)| {
        let endpoint = json!({
            "NetworkID": id(&[name]),
            "IPAddress": place.address,
            "IPPrefixLen": place.subnet.prefix_len(),
            "Gateway": place.gateway,
        });
        (name.clone(), endpoint)
    };
    shown.networks.iter().map(endpoint).collect()
}

pub(super) fn network(name: &str, place: &Place) -> Value {
    let range = json!({ "Subnet": place.subnet.to_string(), "Gateway": place.gateway });
    json!({
        "Name": name,
        "Id": id(&[name]),
        "Scope": "local",
        "Driver": "bridge",
        "Internal": place.is_internal,
        "IPAM": { "Driver": "default", "Config": [range] },
        "Labels": {},
        "Options": {},
    })
}

pub(super) fn event(action: &str, shown: &Shown) -> Value {
    let (mut attributes, now) = (shown.description.labels.clone(), now());
    attributes.insert("name".to_owned(), shown.name.clone());
    attributes.insert("image".to_owned(), shown.description.image.clone());
    json!({
        "Type": "container",
        "Action": action,
        "Actor": { "ID": shown.id, "Attributes": attributes },
        "scope": "local",
        "time": now.as_secs(),
        "timeNano": u64::try_from(now.as_nanos()).unwrap_or(0),
        // Older clients read these.
        "status": action,
        "id": shown.id,
        "from": shown.description.image,
    })
}
