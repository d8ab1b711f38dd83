//! Who may do what: the stored tokens, and the logins of `dashboard`, which end with its process.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::{Answer, Body, Problem};
use super::tokens::{Hash, Role, Store, new_token, random};
use crate::base::context::Context;

/// How long a link can be used.
pub(crate) const CODE_TTL: Duration = Duration::from_secs(15 * 60);
/// The maximum number of unused links, and of logins. A new entry evicts the oldest.
const LOGINS_MAX: usize = 64;

pub(super) struct Access {
    stored: Store,
    /// The highest role on this server. A login gets it.
    role_max: Role,
    logins: Mutex<Logins>,
}

#[derive(Default)]
struct Logins {
    codes: VecDeque<(Hash, Instant)>,
    tokens: VecDeque<Hash>,
}

#[derive(Deserialize, JsonSchema)]
struct Login {
    /// The code in the link that `hedgerow dashboard` prints.
    code: String,
}

/// A login.
#[derive(Serialize, JsonSchema)]
struct LoggedIn {
    /// The bearer token. It is valid until `hedgerow dashboard` ends.
    token: String,
    role: Role,
}

/// What the caller may do.
#[derive(Serialize, JsonSchema)]
struct Session {
    role: Role,
    /// Whether the role allows orders, and this computer has an operator's key.
    can_order: bool,
    /// Why the caller cannot give orders. Empty if the caller can.
    why: String,
}

impl Access {
    pub(super) fn new(home: &Path, role_max: Role) -> Self {
        Self { stored: Store::of(home), role_max, logins: Mutex::default() }
    }

    /// None: the token is not valid at this moment.
    pub(super) fn role(&self, token: &Hash) -> Option<Role> {
        if self.logins().tokens.contains(token) {
            return Some(self.role_max);
        }
        Some(self.stored.role(token)?.min(self.role_max))
    }

    /// A code that logs in once.
    pub(super) fn new_code(&self) -> String {
        let code = random();
        push(&mut self.logins().codes, (Hash::of(&code), Instant::now()));
        code
    }

    fn redeem(&self, code: &str) -> Option<String> {
        let (code, mut logins) = (Hash::of(code), self.logins());
        let is_it = |(hash, made): &(Hash, Instant)| *hash == code && made.elapsed() < CODE_TTL;
        let index = logins.codes.iter().position(is_it)?;
        logins.codes.remove(index);
        let token = new_token();
        push(&mut logins.tokens, Hash::of(&token));
        Some(token)
    }

    fn logins(&self) -> MutexGuard<'_, Logins> {
        self.logins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn push<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() >= LOGINS_MAX {
        list.pop_front();
    }
    list.push_back(item);
}

pub(super) fn routes() -> ApiRouter<Context> {
    ApiRouter::new()
        .api_route(
            "/v1/login",
            post_with(login, |it| it.summary("Turn the code of a link into a token")),
        )
        .api_route("/v1/session", get_with(session, |it| it.summary("What this token may do")))
}

async fn login(
    Extension(access): Extension<Arc<Access>>,
    Body(login): Body<Login>,
) -> Answer<LoggedIn> {
    let token = access.redeem(&login.code).ok_or_else(|| {
        let message = "this link was used already, or is too old; press Enter in the terminal of \
                       `hedgerow dashboard` for a new one";
        Problem::new(StatusCode::UNAUTHORIZED, "bad-code", message)
    })?;
    Ok(Json(LoggedIn { token, role: access.role_max }))
}

async fn session(
    State(context): State<Context>,
    Extension(role): Extension<Role>,
) -> Json<Session> {
    let why = match role {
        Role::Read => "this login may only read".to_owned(),
        Role::Operate => match context.orders().operator().await {
            // The key is there, and the board may come back.
            Ok(_) | Err(hedgerow::orders::Error::Unreachable(_)) => String::new(),
            Err(error) => error.to_string(),
        },
    };
    Json(Session { role, can_order: why.is_empty(), why })
}
