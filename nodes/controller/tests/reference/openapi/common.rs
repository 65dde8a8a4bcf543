//! The parameters, headers and errors that operations share, and the routes to which each applies.

use crate::openapi::has_media_type;
use crate::openapi::schemas::reference;
use cvlan_operations::query::{self, Kind, Parameter};
use cvlan_operations::success::JSON;
use cvlan_operations::{
    Access, BackupGet, ChangeList, EventList, LogExport, Route, Timeline, TreeHeadGet,
};
use http::StatusCode;
use serde_json::{Map, Value, json};

type Applies = fn(&Route) -> bool;

fn is_authenticated_read(route: &Route) -> bool {
    route.reads() && route.access != Access::Public
}

fn is_audited_write(route: &Route) -> bool {
    !route.event.is_empty() && route.access != Access::Public
}

fn header(name: &'static str, description: &'static str) -> Parameter {
    Parameter::new(name, Kind::Text, description)
}

/// Returns true if the route reads one resource, and so can respond with 304.
pub fn is_conditional_read(route: &Route) -> bool {
    is_authenticated_read(route) && route.path.ends_with('}') && !route.response.is_empty()
}

/// The location of each shared parameter, and the routes that accept it.
#[rustfmt::skip]
fn shared_parameters() -> [(&'static str, Parameter, Applies); 10] {
    [
        ("query", query::AT, |route| route.timeline == Some(Timeline::Past)),
        ("query", query::CONSISTENCY, is_authenticated_read),
        ("query", query::CONFIRM_WITHIN, |route| route.accepts_rollback_timer),
        ("header", header("Cvlan-Checkpoint", "An earlier response's checkpoint. The read shows at least that state."), is_authenticated_read),
        ("header", header("If-None-Match", "An ETag. The response is 304 if the resource is unchanged."), is_conditional_read),
        ("header", header("Last-Event-ID", "Resumes a stream after this event."), |route| route.is::<EventList>()),
        ("header", header("If-Match", "An ETag. The write fails with 412 if the resource has changed."), |route| is_audited_write(route) && !route.event.ends_with(".created")),
        ("header", header("Idempotency-Key", "1 to 255 visible ASCII characters. Repeating the request within 24 hours has no further effect."), is_audited_write),
        ("header", header("Cvlan-Reason", "The reason, for the audit log; UTF-8, percent-encoded."), is_audited_write),
        ("header", header("X-Request-Id", "The request's id in the audit log; at most 64 letters, digits, `.`, `_` and `-`."), is_audited_write),
    ]
}

/// The name and meaning of each header of a successful response, and the routes that may send it.
#[rustfmt::skip]
const RESPONSE_HEADERS: [(&str, &str, Applies); 14] = [
    ("Cvlan-Checkpoint", "The state that the response shows, as `EPOCH.SEQ`.", |route| route.login_page.is_none()),
    ("Cvlan-Time", "The time of the log at that state.", |route| route.login_page.is_none()),
    ("Cvlan-Version", "The version of the responding controller.", |route| route.login_page.is_none()),
    ("X-Request-Id", "The request's id.", |_| true),
    ("ETag", "The resource's last change, if it has a revision.", |route| route.access != Access::Public && has_media_type(route, JSON) && !route.response.ends_with("List")),
    ("X-Total-Count", "The number of items on all pages, if the list counts them.", |route| route.response.ends_with("List") || route.response == "NodeColumns"),
    ("Location", "The path of the new resource, or the target of a redirect.", |route| route.success.iter().any(|it| [StatusCode::CREATED, StatusCode::SEE_OTHER].contains(&it.status))),
    ("Idempotency-Replayed", "`true` if an earlier request with this `Idempotency-Key` made the change.", is_audited_write),
    ("Cvlan-Pending-Change", "The id of the change, if it has a rollback timer.", |route| route.accepts_rollback_timer),
    ("Cvlan-Confirm-By", "The time at which that change is rolled back.", |route| route.accepts_rollback_timer),
    ("Cvlan-Notice", "The revocations that the write removed, and warnings: percent-encoded sentences, separated by commas.", |route| !route.reads() && route.access != Access::Public),
    ("Cvlan-Next-Seq", "The first event of the next page; absent on the last page.", |route| route.is::<EventList>()),
    ("Cvlan-Complete-From", "The oldest available event, if earlier history is missing.", |route| route.is::<EventList>() || route.is::<ChangeList>()),
    ("Cvlan-No-Majority", "Present if fewer than a majority of the voters signed the tree head.", |route| route.is::<LogExport>() || route.is::<BackupGet>() || route.is::<TreeHeadGet>()),
];

pub fn component(section: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{section}/{name}")})
}

pub fn parameter(location: &str, parameter: &Parameter) -> Value {
    let schema = match parameter.kind {
        Kind::Text => json!({"type": "string"}),
        Kind::Flag => json!({"type": "boolean"}),
        Kind::Time => json!({"type": "string", "format": "date-time"}),
        Kind::Integer { min, max: None } => json!({"type": "integer", "minimum": min}),
        Kind::Integer { min, max } => json!({"type": "integer", "minimum": min, "maximum": max}),
        Kind::OneOf(values) => json!({"type": "string", "enum": values}),
    };
    let Parameter { name, description, .. } = parameter;
    let mut object =
        json!({"name": name, "in": location, "description": description, "schema": schema});
    if parameter.is_required {
        object["required"] = true.into();
    }
    object
}

pub fn parameters_of(route: &Route) -> impl Iterator<Item = Value> {
    let accepted = shared_parameters().into_iter().filter(move |(.., applies)| applies(route));
    accepted.map(|(_, parameter, _)| component("parameters", parameter.name))
}

pub fn response_headers_of(route: &Route) -> Value {
    let sent = RESPONSE_HEADERS.iter().filter(|(.., applies)| applies(route));
    sent.map(|(name, ..)| (*name, component("headers", name))).collect()
}

/// Returns the document's `components`.
pub fn components(schemas: Map<String, Value>) -> Value {
    let header = |text: &str| json!({"description": text, "schema": {"type": "string"}});
    let parameters = shared_parameters().map(|(at, it, _)| (it.name, parameter(at, &it)));
    json!({
        "schemas": schemas,
        "parameters": Value::from_iter(parameters),
        "headers": Value::from_iter(RESPONSE_HEADERS.map(|(name, text, _)| (name, header(text)))),
        "responses": {
            "Problem": {
                "description": "An error (RFC 9457). Programs match on its `code`.",
                "headers": {
                    "Retry-After": header("With 429 and 503: the seconds to wait."),
                    "X-Request-Id": component("headers", "X-Request-Id"),
                },
                "content": {"application/problem+json": {"schema": reference("Problem")}},
            },
            "NotModified": {"description": "The resource matches `If-None-Match`."},
        },
        "securitySchemes": {
            "bearer": {
                "type": "http",
                "scheme": "bearer",
                "description": "A session's access token, or an API key.",
            },
            "apiKey": {
                "type": "apiKey",
                "in": "header",
                "name": "X-API-Key",
                "description": "An API key. It takes precedence over `Authorization`.",
            },
        },
    })
}
