//! `/openapi.json`: aide describes each route from its types, and this module adds what the guard does for all routes.

use aide::axum::ApiRouter;
use aide::openapi::{MediaType, OpenApi, ReferenceOr, Response, SchemaObject, StatusCode};
use aide::transform::TransformOperation;
use axum::Router;
use axum::body::Bytes;
use axum::http::header;
use axum::routing::get;
use serde_json::{Value, json};

use super::guard::is_open;
use crate::base::context::Context;

const ABOUT: &str = "The API of a Hedgerow mesh. `GET` needs a token with the role `read`, and all other methods need \
    `operate`. Fields are added, never renamed.";
const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];
const ERRORS: [(&str, &str); 8] = [
    ("400", "A parameter or the body is wrong."),
    ("401", "The token or code is missing or not valid."),
    ("403", "The role does not allow this, or the request comes from another site."),
    ("404", "The object does not exist, or the board is too old for this route."),
    ("409", "The mesh refuses."),
    ("413", "The body is too large."),
    (
        "503",
        "A board does not answer, the mesh has no master, or a limit is reached. See `Retry-After`.",
    ),
    ("default", "Another error."),
];

/// The same routes, and their description.
pub(super) fn finish(routes: ApiRouter<Context>) -> Router<Context> {
    let mut api = OpenApi::default();
    let router = routes.finish_api_with(&mut api, |api| {
        api.title("Hedgerow").version(env!("CARGO_PKG_VERSION")).description(ABOUT)
    });
    let mut api = serde_json::to_value(api).unwrap_or_default();
    // The router marks a parameter that may contain slashes. OpenAPI has no such mark.
    if let Some(paths) = api["paths"].as_object_mut() {
        let plain = |(path, item): (String, Value)| (path.replace("{*", "{"), item);
        *paths = std::mem::take(paths).into_iter().map(plain).collect();
    }
    api["components"]["securitySchemes"]["token"] = json!({
        "type": "http", "scheme": "bearer", "description": "`hedgerow token new` makes one.",
    });
    for (path, item) in api["paths"].as_object_mut().into_iter().flatten() {
        let entries = item.as_object_mut().into_iter().flatten();
        for (method, operation) in entries.filter(|(key, _)| METHODS.contains(&key.as_str())) {
            complete(operation, method, path);
        }
    }
    let text = Bytes::from(api.to_string());
    let answer = ([(header::CONTENT_TYPE, "application/json")], text);
    router.route("/openapi.json", get(move || std::future::ready(answer.clone())))
}

/// Describes an answer that is text of this media type.
pub(super) fn answers_with<'a>(
    mut operation: TransformOperation<'a>,
    media: &str,
    description: &str,
) -> TransformOperation<'a> {
    let mut response = Response { description: description.to_owned(), ..Response::default() };
    response.content.insert(media.to_owned(), text());
    let all = operation.inner_mut().responses.get_or_insert_default();
    all.responses.insert(StatusCode::Code(200), ReferenceOr::Item(response));
    operation
}

/// Describes a body that is text.
pub(super) fn text() -> MediaType {
    let json_schema = schemars::json_schema!({"type": "string"});
    let schema = Some(SchemaObject { json_schema, example: None, external_docs: None });
    MediaType { schema, ..MediaType::default() }
}

fn complete(operation: &mut Value, method: &str, path: &str) {
    operation["security"] = if is_open(path) { json!([]) } else { json!([{"token": []}]) };
    if operation.get("operationId").is_none() {
        let words = path.split(['/', '{', '}']).filter(|word| !["", "v1"].contains(word));
        operation["operationId"] =
            [method].into_iter().chain(words).collect::<Vec<_>>().join("_").into();
    }
    let problem = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Problem"}}});
    for (status, description) in ERRORS {
        operation["responses"][status] = json!({"description": description, "content": problem});
    }
    // A parameter may be left out, but a query has no `null`.
    let parameters = operation.get_mut("parameters").and_then(Value::as_array_mut);
    for schema in parameters.into_iter().flatten().filter_map(|it| it["schema"].as_object_mut()) {
        schema.retain(|_, value| !value.is_null());
        if let Some(first) = schema.get("type").and_then(|it| it.get(0)).cloned() {
            schema.insert("type".to_owned(), first);
        }
    }
}
