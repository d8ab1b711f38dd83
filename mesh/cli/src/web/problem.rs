//! Failures as HTTP answers, and the extractors that refuse bad input in the same form.

use aide::generate::GenContext;
use aide::openapi::{Operation, Response as Described};
use aide::{OperationInput, OperationOutput};
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::base::exit::{Exit, Failure};

/// An error.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(super) struct Problem {
    #[serde(skip)]
    status: StatusCode,
    /// A code for programs, kebab-case.
    code: String,
    /// A sentence for people.
    message: String,
}

/// What a handler answers.
pub(super) type Answer<T> = Result<axum::Json<T>, Problem>;

/// A body of JSON.
pub(super) struct Body<T>(pub(super) T);
/// The query parameters of the URL.
pub(super) struct Query<T>(pub(super) T);
/// The parameters in the path, as a struct.
pub(super) struct Path<T>(pub(super) T);

impl Problem {
    pub(super) fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into() }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let status = match failure.exit {
            Exit::Usage => StatusCode::BAD_REQUEST,
            Exit::NotFound => StatusCode::NOT_FOUND,
            Exit::Config => StatusCode::UNPROCESSABLE_ENTITY,
            Exit::NoDaemon => StatusCode::SERVICE_UNAVAILABLE,
            _ => match &*failure.code {
                "no-such-path" => {
                    let message =
                        "the board runs an older version of Hedgerow, which lacks this: update it";
                    return Self::new(StatusCode::NOT_FOUND, "update-first", message);
                }
                "bad-query" | "name-too-long" | "object-too-long" => StatusCode::BAD_REQUEST,
                "no-master" | "not-master" | "unreachable" => StatusCode::SERVICE_UNAVAILABLE,
                "timeout" => StatusCode::GATEWAY_TIMEOUT,
                _ => StatusCode::CONFLICT,
            },
        };
        Self::new(status, &failure.code, failure.message)
    }
}

impl From<hedgerow::orders::Error> for Problem {
    fn from(error: hedgerow::orders::Error) -> Self {
        Failure::from(error).into()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, axum::Json(self)).into_response()
    }
}

impl OperationOutput for Problem {
    type Inner = Self;

    fn inferred_responses(
        context: &mut GenContext,
        operation: &mut Operation,
    ) -> Vec<(Option<u16>, Described)> {
        let described = axum::Json::<Self>::operation_response(context, operation);
        described.map(|it| (None, it)).into_iter().collect()
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let json = axum::Json::<Box<RawValue>>::from_request(request, state).await;
        object(json.map_err(bad_body)?.0.get().as_bytes()).map(Self)
    }
}

/// Reads a JSON object. Serde alone would also take an array for a struct.
pub(super) fn object<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let axum::Json(value) = axum::Json::from_bytes(bytes).map_err(bad_body)?;
    if !bytes.trim_ascii_start().starts_with(b"{") {
        let message = "the body must be a JSON object";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "bad-body", message));
    }
    Ok(value)
}

fn bad_body(why: JsonRejection) -> Problem {
    Problem::new(why.status(), "bad-body", why.body_text())
}

impl<T: JsonSchema> OperationInput for Body<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        axum::Json::<T>::operation_input(context, operation);
    }
}

macro_rules! parameters {
    ($name:ident, $code:literal) => {
        impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for $name<T> {
            type Rejection = Problem;

            async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
                let read = axum::extract::$name::from_request_parts(parts, state).await;
                read.map(|it| Self(it.0))
                    .map_err(|it| Problem::new(it.status(), $code, it.body_text()))
            }
        }

        impl<T: JsonSchema> OperationInput for $name<T> {
            fn operation_input(context: &mut GenContext, operation: &mut Operation) {
                axum::extract::$name::<T>::operation_input(context, operation);
            }
        }
    };
}

parameters!(Query, "bad-query");
parameters!(Path, "bad-path");
