//! The errors of the library and of axum as answers.

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::http::StatusCode;
use hedgerow_core::interface::io::ReplyError;

use crate::api::Problem;
use crate::mesh::{Limit, MeshError, PublishError};

impl From<MeshError> for Problem {
    fn from(error: MeshError) -> Self {
        // The callers of this API have the commands, and not the library.
        let message = error.to_string().replace("Mesh::why", "`hedgerow why`");
        match error {
            MeshError::Refused { code, message } => ReplyError { code, message }.into(),
            MeshError::Limit(limit) => of_limit(limit),
            MeshError::InvalidName(_) | MeshError::Name { .. } => {
                Self::bad_request("bad-name", message)
            }
            MeshError::Json(why) => Self::bad_request("not-json", why),
            MeshError::InUse(name) => {
                let message =
                    format!("this board has a receiver for `{name}` already: end that one");
                Self::new(StatusCode::CONFLICT, "in-use", message)
            }
            MeshError::NotDelivered(_) | MeshError::NotAdmitted(_) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-delivered", message)
            }
            MeshError::OutcomeUnknown(_) => {
                Self::new(StatusCode::GATEWAY_TIMEOUT, "unknown", message)
            }
            MeshError::Gone => Self::new(StatusCode::SERVICE_UNAVAILABLE, "stopped", message),
            MeshError::Home(_) => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "data-folder", message)
            }
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", message),
        }
    }
}

fn of_limit(limit: Limit) -> Problem {
    let message = limit.to_string();
    match limit {
        Limit::CallBytes | Limit::KeyBytes | Limit::ValueBytes | Limit::TransactionKeys => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
        }
        Limit::Inbound | Limit::Watches | Limit::WatchBytes => {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", message)
        }
        _ => Problem::new(StatusCode::CONFLICT, "full", message),
    }
}

impl From<PublishError> for Problem {
    fn from(error: PublishError) -> Self {
        let message = error.to_string();
        match error {
            PublishError::TooLarge { .. } => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
            }
            PublishError::NotRunning(_) => {
                let message = "this board does not take part in its mesh: see `hedgerow status`";
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-delivered", message)
            }
            PublishError::TooManyRetained { topics_max, bytes_max } => {
                let message = format!(
                    "a board retains at most {topics_max} messages with {bytes_max} bytes in all: clear others first"
                );
                Self::new(StatusCode::CONFLICT, "full", message)
            }
            PublishError::Gone => MeshError::Gone.into(),
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", message),
        }
    }
}

impl From<PathRejection> for Problem {
    fn from(rejection: PathRejection) -> Self {
        Self::bad_request("bad-path", rejection.body_text())
    }
}

impl From<QueryRejection> for Problem {
    fn from(rejection: QueryRejection) -> Self {
        Self::bad_request("bad-query", rejection.body_text())
    }
}
