//! Generates docs/openapi.json from the route table and the protobuf descriptors.

mod common;
mod schemas;

use crate::check_file;
use crate::routes::allowed_roles;
use common::component;
use cvlan_operations::success::{EVENT_STREAM, JSON, NDJSON, Success};
use cvlan_operations::{AREAS, Access, Route, routes};
use cvlan_runtime::http::headers::BASE;
use schemas::reference;
use serde_json::{Value, json};

const DESCRIPTION: &str = "The API of a CVLAN controller. A request that matches its schema can \
    still be refused: the limits of a field are in its description. A response may have more \
    fields than its schema.";
/// Maximum length of an object or array that is written on one line.
const INLINE_MAX: usize = 160;

#[test]
fn the_document_matches_the_routes_and_messages() {
    check_file("docs/openapi.json", &document());
}

fn document() -> String {
    let mut paths = json!({});
    for area in AREAS {
        for route in area.routes {
            paths[path_of(route)][route.method.as_str().to_lowercase()] =
                operation(area.name, route);
        }
    }
    let requests = routes().map(|route| route.request).filter(|name| !name.is_empty());
    let documents = routes().filter(|route| has_media_type(route, JSON));
    let responses = documents.map(|route| route.response).filter(|name| !name.is_empty());
    let mut schemas =
        schemas::schemas(requests.collect(), responses.chain(["Problem", "Sentence"]).collect());
    // The log hashes an event's bytes, so the sentence is not a field of its message.
    schemas["Event"]["properties"]["sentence"] = reference("Sentence");
    let sections = [
        ("openapi", json!("3.1.0")),
        ("info", json!({"title": "CVLAN", "version": "1", "description": DESCRIPTION})),
        ("servers", json!([{"url": BASE}])),
        ("security", json!([{"bearer": []}, {"apiKey": []}])),
        ("tags", AREAS.iter().map(|area| json!({"name": area.name})).collect()),
        ("paths", paths),
        ("components", common::components(schemas)),
    ];
    render_object(sections.iter().map(|(name, value)| (*name, value)), "") + "\n"
}

fn has_media_type(route: &Route, media_type: &str) -> bool {
    route.success.iter().any(|success| success.media_types.contains(&media_type))
}

/// Generated clients name an argument after each placeholder, so `t` is spelled out.
pub fn path_of(route: &Route) -> String {
    route.path.replace("{t}", "{tenant}").replace("{*", "{")
}

fn operation(area: &str, route: &Route) -> Value {
    let own = route.query.iter().map(|parameter| common::parameter("query", parameter));
    let parameters = path_parameters(route).into_iter().chain(own).chain(accept_parameter(route));
    let mut operation = json!({
        "operationId": route.id(),
        "tags": [area],
        "summary": route.summary,
        "description": format!("Roles: {}.", allowed_roles(route)),
        "parameters": Value::from_iter(parameters.chain(common::parameters_of(route))),
        "responses": responses(route),
    });
    match route.access {
        Access::Public => operation["security"] = json!([]),
        Access::Session => {}
        Access::Requires(permission, scope) => {
            let (permission, scope) = (format!("{permission:?}"), format!("{scope:?}"));
            operation["x-permission"] = json!({"name": permission, "scope": scope});
        }
    }
    if !route.request.is_empty() {
        let content = json!({JSON: {"schema": reference(route.request)}});
        operation["requestBody"] = json!({"required": true, "content": content});
    }
    if !route.event.is_empty() {
        operation["x-event"] = route.event.into();
    }
    operation
}

/// Some generators parse the response as JSON without requesting it. They send this default instead.
/// The others ignore a parameter of this name, as OpenAPI specifies.
fn accept_parameter(route: &Route) -> Option<Value> {
    let description = "Without this header, each line has one event.";
    let schema = json!({"type": "string", "default": JSON});
    let parameter =
        json!({"name": "Accept", "in": "header", "description": description, "schema": schema});
    (has_media_type(route, JSON) && has_media_type(route, NDJSON)).then_some(parameter)
}

fn path_parameters(route: &Route) -> Vec<Value> {
    let path = path_of(route);
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameter = |name: &str| {
        let description = match name {
            "tenant" => "The slug or id.",
            "token" | "change" | "rollout" => "The id.",
            "route" => "The id, or the prefix if only one route has it.",
            "ticket" => "The parameter `ticket` of the app's login URL.",
            "level" => "The tile's level, from 0.",
            "tile" => "The tile's index, such as `x001/234`, or `007.p/30` for a partial tile.",
            _ => "The name or id.",
        };
        let schema = json!({"type": "string", "minLength": 1});
        json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
    };
    names.map(parameter).collect()
}

fn responses(route: &Route) -> Value {
    let problem = component("responses", "Problem");
    let mut responses = json!({"4XX": problem, "5XX": problem});
    for Success { status, media_types } in route.success {
        let headers = common::response_headers_of(route);
        let mut response = json!({"description": status.canonical_reason(), "headers": headers});
        for media_type in *media_types {
            response["content"][media_type] = json!({"schema": body_schema(route, media_type)});
        }
        responses[status.as_str()] = response;
    }
    if common::is_conditional_read(route) {
        responses["304"] = component("responses", "NotModified");
    }
    responses
}

fn body_schema(route: &Route, media_type: &str) -> Value {
    match media_type {
        JSON if route.response.is_empty() => json!({"type": "object"}),
        JSON => reference(route.response),
        NDJSON => json!({"type": "string", "description": "One JSON document on each line."}),
        EVENT_STREAM => json!({"type": "string", "description": "Server-sent events."}),
        text if text.starts_with("text/") => json!({"type": "string"}),
        _ => json!({"type": "string", "format": "binary"}),
    }
}

/// Formats JSON with short values on one line, which keeps the file and its diffs small.
fn render(value: &Value, indent: &str) -> String {
    let inline = value.to_string();
    match value {
        Value::Object(fields) if inline.len() > INLINE_MAX => {
            render_object(fields.iter().map(|(name, value)| (name.as_str(), value)), indent)
        }
        Value::Array(items) if inline.len() > INLINE_MAX => {
            let inner = format!("{indent}  ");
            let lines: Vec<_> =
                items.iter().map(|it| inner.clone() + &render(it, &inner)).collect();
            format!("[\n{}\n{indent}]", lines.join(",\n"))
        }
        _ => inline,
    }
}

fn render_object<'a>(fields: impl Iterator<Item = (&'a str, &'a Value)>, indent: &str) -> String {
    let inner = format!("{indent}  ");
    let line = |(name, value)| format!("{inner}{}: {}", json!(name), render(value, &inner));
    format!("{{\n{}\n{indent}}}", fields.map(line).collect::<Vec<_>>().join(",\n"))
}
