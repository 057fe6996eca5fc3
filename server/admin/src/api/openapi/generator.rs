//! Generates `openapi.json`, and checks that the file is current.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use utoipa::{PartialSchema as _, ToSchema as _};

use super::DESCRIPTION;
use crate::api::described_routes;
use crate::conventions::API_PREFIX;

/// Builds the description from the handlers, and adds what all of them share.
fn generate() -> Value {
    let mut api = json!(described_routes().description);
    api["info"] = json!({
        "title": "kubemq management API",
        "version": "1",
        "description": "Send a JSON body with `Content-Type: application/json`. The \
                        security scope of each operation names the permission that it needs.",
    });
    api["servers"] = json!([{"url": API_PREFIX}]);
    api["components"]["securitySchemes"] =
        json!({"token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}});
    let mut schemas = vec![("Problem".to_owned(), kubemq_api::Problem::schema())];
    kubemq_api::Problem::schemas(&mut schemas);
    for (name, schema) in schemas {
        api["components"]["schemas"][name] = json!(schema);
    }
    let error = json!({
        "description": "The request failed.",
        "content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}},
    });
    let paths = api["paths"].as_object_mut().unwrap().values_mut();
    for operation in paths.filter_map(Value::as_object_mut).flat_map(|path| path.values_mut()) {
        operation["responses"]["default"] = error.clone();
        // OpenAPI requires a description, and generators reject a response without one.
        for response in operation["responses"].as_object_mut().unwrap().values_mut() {
            if response["description"].as_str().is_none_or(str::is_empty) {
                response["description"] = json!("The request succeeded.");
            }
        }
    }
    let mut api = with_names_for_generators(api);
    // Sorted keys keep the file stable when handlers or fields are reordered.
    api.sort_all_objects();
    api
}

/// Avoids names that collide in generated Go: the constructor of `Job` is `NewJob`, and all constants share one scope.
fn with_names_for_generators(mut api: Value) -> Value {
    let mut renamed = Vec::new();
    let schemas = api["components"]["schemas"].as_object_mut().unwrap();
    for (name, mut schema) in std::mem::take(schemas) {
        if let Some(values) = schema["enum"].as_array() {
            let constant = |value: &Value| format!("{name}_{}", value.as_str().unwrap());
            schema["x-enum-varnames"] = values.iter().map(constant).collect();
        }
        let new_name = name.strip_prefix("New").map_or_else(|| name.clone(), |rest| format!("{rest}Input"));
        renamed.push((format!("/schemas/{name}\""), format!("/schemas/{new_name}\"")));
        schemas.insert(new_name, schema);
    }
    serde_json::from_str(&renamed.iter().fold(api.to_string(), |text, (old, new)| text.replace(old, new))).unwrap()
}

#[test]
fn the_openapi_description_is_current() {
    let text = format!("{:#}\n", generate());
    if std::env::var_os("KUBEMQ_REGENERATE").is_some() {
        return std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/../api/openapi.json"), text).unwrap();
    }
    assert!(
        text == DESCRIPTION,
        "server/api/openapi.json is stale: KUBEMQ_REGENERATE=1 cargo test --features openapi openapi"
    );
}

#[test]
fn openapi_describes_exactly_the_registered_routes() {
    let api = generate();
    let mut described = BTreeSet::new();
    for (path, operations) in api["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            described.insert([method.as_str(), path.as_str(), operation["operationId"].as_str().unwrap()]);
        }
    }
    assert_eq!(BTreeSet::from_iter(described_routes().registered), described);
}

#[test]
fn openapi_references_resolve_and_operation_ids_are_unique() {
    let api = generate();
    for reference in api.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(api.pointer(pointer).is_some(), "{pointer} is not defined");
    }
    let mut ids = BTreeSet::new();
    for operation in api["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap().values()) {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{}", operation["operationId"]);
    }
}
