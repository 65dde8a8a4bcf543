//! The documents that describe this SCIM server (RFC 7643, sections 5 to 7).

use serde_json::{Value, json};

/// The prefix of the core schemas' URNs.
pub const CORE: &str = "urn:ietf:params:scim:schemas:core:2.0";
/// Maximum number of resources in one response.
pub const PAGE_MAX: usize = 1000;

pub fn service_provider_config(base: &str) -> Value {
    json!({
        "schemas": [format!("{CORE}:ServiceProviderConfig")],
        "patch": {"supported": true},
        "bulk": {"supported": false, "maxOperations": 0, "maxPayloadSize": 0},
        "filter": {"supported": true, "maxResults": PAGE_MAX},
        "changePassword": {"supported": false},
        "sort": {"supported": false},
        "etag": {"supported": false},
        "authenticationSchemes": [{
            "type": "oauthbearertoken",
            "name": "API key",
            "description": "An API key that may manage users, sent as a bearer token",
        }],
        "meta": {
            "resourceType": "ServiceProviderConfig",
            "location": format!("{base}/ServiceProviderConfig"),
        },
    })
}

pub fn resource_types(base: &str) -> Vec<Value> {
    let resource_type = |name: &str| {
        json!({
            "schemas": [format!("{CORE}:ResourceType")],
            "id": name,
            "name": name,
            "endpoint": format!("/{name}s"),
            "schema": format!("{CORE}:{name}"),
            "meta": {
                "resourceType": "ResourceType",
                "location": format!("{base}/ResourceTypes/{name}"),
            },
        })
    };
    vec![resource_type("User"), resource_type("Group")]
}

/// Lists only the attributes that are stored.
pub fn schemas(base: &str) -> Vec<Value> {
    let schema = |name: &str, attributes: Value| {
        json!({
            "schemas": [format!("{CORE}:Schema")],
            "id": format!("{CORE}:{name}"),
            "name": name,
            "attributes": attributes,
            "meta": {"resourceType": "Schema", "location": format!("{base}/Schemas/{CORE}:{name}")},
        })
    };
    let required = |name: &str, kind: &str, uniqueness: &str| {
        json!({
            "name": name, "type": kind, "multiValued": false, "required": true, "caseExact": false,
            "mutability": "readWrite", "returned": "default", "uniqueness": uniqueness,
        })
    };
    let members = json!({
        "name": "members", "type": "complex", "multiValued": true, "required": false,
        "mutability": "readWrite", "returned": "default",
        "subAttributes": [required("value", "string", "none"), {
            "name": "$ref", "type": "reference", "referenceTypes": ["User"], "multiValued": false,
            "required": false, "mutability": "readWrite", "returned": "default",
        }],
    });
    let active = json!({
        "name": "active", "type": "boolean", "multiValued": false, "required": false,
        "mutability": "readWrite", "returned": "default",
    });
    let display_name = json!({
        "name": "displayName", "type": "string", "multiValued": false, "required": false,
        "caseExact": false, "mutability": "readWrite", "returned": "default", "uniqueness": "none",
    });
    let user = [required("userName", "string", "server"), active, display_name];
    vec![
        schema("User", json!(user)),
        schema("Group", json!([required("displayName", "string", "server"), members])),
    ]
}
