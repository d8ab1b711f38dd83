//! Errors of the API as `application/problem+json`.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::words::plain::clean;

use super::schema;
use crate::agent::AskError;

/// An answer that is an error.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    pub(crate) body: schema::Problem,
}

impl Problem {
    /// A problem with all its fields.
    pub(crate) fn new(status: StatusCode, code: &str, message: impl AsRef<str>) -> Self {
        let body = schema::Problem { code: code.to_owned(), message: clean(message.as_ref()) };
        Self { status, body }
    }

    /// The request itself is wrong.
    pub(crate) fn bad_request(code: &str, message: impl AsRef<str>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// The caller is a service, and services may not make this request.
    pub(super) fn not_for_services(message: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "not-for-services", message)
    }

    /// The node sent an answer of another kind, which is a bug.
    pub(super) fn bug() -> Self {
        AskError::bug().into()
    }
}

impl From<AskError> for Problem {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Refused(error) => error.into(),
            AskError::Gone(gone) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "stopped", gone.to_string())
            }
        }
    }
}

impl From<ReplyError> for Problem {
    fn from(error: ReplyError) -> Self {
        let status = match error.code.as_str() {
            "not-found" | "no-such-state" => StatusCode::NOT_FOUND,
            "ambiguous" | "not-running" | "decides-alone" | "services-stay" | "leaving-already"
            | "being-removed" | "conflict" | "full" | "leaving" | "no-room" | "not-needed"
            | "port-taken" | "address-taken" | "not-ready" | "not-serving" | "standby-unable"
            | "not-down" | "still-needed" | "not-prepared" | "state-changed" | "stopped"
            | "too-many" | "update-first" => StatusCode::CONFLICT,
            "refused" => StatusCode::FORBIDDEN,
            "not-carried-out" | "unknown" => StatusCode::GATEWAY_TIMEOUT,
            "no-master" | "not-master" | "busy" => StatusCode::SERVICE_UNAVAILABLE,
            "not-root" => StatusCode::FORBIDDEN,
            "halted" => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, &error.code, error.message)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_string(&self.body).unwrap_or_default();
        (self.status, [(header::CONTENT_TYPE, "application/problem+json")], body).into_response()
    }
}
