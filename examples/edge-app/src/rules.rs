//! The rule engine: it runs on one board at a time, and its rules survive that board.
//!
//! | request | answer |
//! |---|---|
//! | `PUT /rules/NAME` with `{"above": 30}` | 204 when a second board has the rule, too |
//! | `GET /rules` | all rules |
//! | `GET /alarms` | for each rule: the board that was last too warm, and its temperature |

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use axum::{Json, Router};
use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, Fault, Heard, Hosted, MeshError, Service, Subscriber,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// The name of the service.
pub(crate) const NAME: &str = "rules";

/// The state that survives the failure of a board.
#[derive(Clone, Serialize, Deserialize, Default)]
struct EngineState {
    rules: BTreeMap<String, Rule>,
    alarms: BTreeMap<String, Alarm>,
}

/// Raises an alarm when a board is warmer.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Rule {
    above: f64,
}

/// The last board that was too warm.
#[derive(Clone, Serialize, Deserialize)]
struct Alarm {
    board: String,
    celsius: f64,
}

struct Engine {
    mesh: Mesh,
    kept: Mutex<EngineState>,
}

/// Lets this board run the engine. Call it on each board after each start.
pub(crate) async fn host(mesh: &Mesh, port: u16) -> Result<Service, MeshError> {
    let first = Engine { mesh: mesh.share(), kept: Mutex::default() };
    let service = mesh.service(NAME).port("http", port).resolve_when_ready();
    let restored = |state: &hedgerow::Restored, mesh| {
        Ok(Engine { mesh, kept: Mutex::new(state.value("kept")?) })
    };
    service.host_with(first, restored).await
}

impl Hosted for Engine {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        let kept = self.change(|kept| kept.clone());
        // Raise this when `EngineState` gains a field that an older release must not drop.
        out.set_version(1);
        Ok(out.put_value("kept", &kept)?)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let readings = self.mesh.topic("telemetry:*:temp")?.subscribe_all();
            ctx.spawn(self.clone().watch(readings));

            let port = ctx.port("http").unwrap_or_default();
            // Connections over this listener end when another board takes over.
            let listener = ctx.guard(TcpListener::bind(("0.0.0.0", port)).await?);
            ctx.ready();
            let routes = Router::new()
                .route("/rules", get(rules))
                .route("/rules/{name}", put(set_rule))
                .route("/alarms", get(alarms))
                .with_state((self, ctx.clone()));
            let server = axum::serve(listener, routes);
            Ok(server.with_graceful_shutdown(async move { ctx.fenced().await }).await?)
        })
    }
}

impl Engine {
    fn change<T>(&self, change: impl FnOnce(&mut EngineState) -> T) -> T {
        change(&mut self.kept.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Compares all temperatures with all rules.
    async fn watch(self: Arc<Self>, mut readings: Subscriber<f64>) {
        while let Some(received) = readings.next().await {
            let Heard::Message(_, celsius) = received else { continue };
            let board = readings.topic().split(':').nth(1).unwrap_or_default().to_owned();
            self.change(|kept| {
                let triggered = kept.rules.iter().filter(|(_, rule)| celsius > rule.above);
                let alarm = Alarm { board, celsius };
                kept.alarms.extend(triggered.map(|(name, _)| (name.clone(), alarm.clone())));
            });
        }
    }
}

type HandlerState = State<(Arc<Engine>, Active)>;

async fn set_rule(
    State((engine, ctx)): HandlerState,
    Path(name): Path<String>,
    Json(rule): Json<Rule>,
) -> Result<StatusCode, (StatusCode, String)> {
    engine.change(|kept| kept.rules.insert(name, rule));
    // The client may rely on the rule only when a second board has it.
    match ctx.commit().await {
        Ok(_) => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

async fn rules(State((engine, _)): HandlerState) -> Json<BTreeMap<String, Rule>> {
    Json(engine.change(|kept| kept.rules.clone()))
}

async fn alarms(State((engine, _)): HandlerState) -> Json<BTreeMap<String, Alarm>> {
    Json(engine.change(|kept| kept.alarms.clone()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// Sends a request and returns the answer.
    async fn http(endpoint: &str, request: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(endpoint).await.unwrap();
        let head = "Host: test\r\nConnection: close\r\nContent-Type: application/json";
        let length = body.len();
        let text =
            format!("{request} HTTP/1.1\r\n{head}\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rule_survives_its_board_and_raises_alarms_for_all_boards() {
        let mut meshes = hedgerow::Meshes::builder(3).start().await.unwrap();
        for mesh in meshes.iter() {
            host(mesh, 0).await.unwrap();
        }
        let first = meshes[0].follow(NAME).next().await.unwrap();
        let answer = http(&first.to_string(), "PUT /rules/hot", r#"{"above":30}"#).await;
        assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");

        let active = meshes.position(&first.board).unwrap();
        let mut endpoints = meshes[(active + 1) % 3].follow(NAME);
        assert_eq!(endpoints.next().await.unwrap(), first);
        meshes.crash(active);
        let second = endpoints.next().await.unwrap();
        // The engine also receives the messages of its own board.
        let here = &meshes[meshes.position(&second.board).unwrap()];
        let topic = here.topic(&format!("telemetry:{}:temp", here.name())).unwrap();
        while !http(&second.to_string(), "GET /alarms", "").await.contains(here.name()) {
            topic.publish(&31.5).await.unwrap();
        }
    }
}
