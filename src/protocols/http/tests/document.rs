use std::collections::BTreeSet;

use serde_json::Value;

use super::TestApi;

#[tokio::test]
async fn the_document_and_the_router_have_the_same_operations() {
    let api = TestApi::new().await;
    let document = api.get("/openapi.json").await.json();
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 20, "{}", paths.len());

    for (template, item) in paths {
        let url = template.replace(['{', '}'], "");
        // No operation supports TRACE, so the 405 response lists the supported methods.
        let response = api.send(&format!("TRACE {url}"), &[], "").await;
        assert_eq!(response.status, 405, "{template}");
        let mut allowed: Vec<_> =
            response.header("allow").unwrap().split(',').map(str::to_ascii_lowercase).collect();

        let mut described: Vec<_> = item.as_object().unwrap().keys().cloned().collect();
        if described.contains(&"get".to_owned()) && !described.contains(&"head".to_owned()) {
            described.push("head".to_owned());
        }
        allowed.sort();
        described.sort();
        assert_eq!(allowed, described, "{template}");
    }

    let routes = api.server.0.meters.templates();
    assert_eq!(routes.len(), paths.len());
    for template in routes {
        assert!(paths.contains_key(&template), "{template} is a route without an operation");
    }
}

#[tokio::test]
async fn the_document_is_complete() {
    let api = TestApi::new().await;
    let document = api.get("/openapi.json").await.json();
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["info"]["license"]["identifier"], "Apache-2.0");
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        assert!(schema["oneOf"].is_null(), "generated Java clients cannot use the union {name}");
    }

    let mut ids = BTreeSet::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let name = format!("{method} {template}");
            assert!(ids.insert(operation["operationId"].as_str().unwrap().to_owned()), "{name}");
            assert!(operation["summary"].is_string(), "{name}");
            let is_probe =
                ["/healthz", "/readyz", "/v1/cluster/restart-check"].contains(&&**template);
            assert_eq!(operation["security"].is_array(), !is_probe, "{name}");

            let responses = operation["responses"].as_object().unwrap();
            for body in responses.values().chain([&operation["requestBody"]]) {
                let raw = &body["content"]["application/octet-stream"];
                assert!(raw.is_null() || raw["schema"]["format"] == "binary", "{name}");
            }

            let error = &responses["default"]["content"]["application/json"]["schema"]["$ref"];
            assert_eq!(error, "#/components/schemas/Error", "{name}");
            let ok: Vec<_> = responses.keys().filter(|status| status.starts_with('2')).collect();
            assert!(!ok.is_empty(), "{name}");
            for status in ok {
                assert!(responses[status]["headers"]["Roost-Zxid"].is_object(), "{name}");
                assert!(method == "head" || responses[status]["content"].is_object(), "{name}");
            }

            let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
            for part in template.split('{').skip(1) {
                let part = part.split('}').next().unwrap();
                let declared = parameters.iter().any(|p| p["name"] == part && p["in"] == "path");
                assert!(declared, "{name} does not declare {part}");
            }

            let mut names: Vec<_> =
                parameters.iter().map(|p| (p["in"].to_string(), p["name"].to_string())).collect();
            names.sort();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{name}: {names:?}");
        }
    }

    let mut references = Vec::new();
    collect_references(&document, &mut references);
    assert!(references.len() > 50);
    for reference in references {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference} does not resolve");
    }
}

fn collect_references(value: &Value, into: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::String(text) if name == "$ref" => into.push(text.clone()),
                    _ => collect_references(value, into),
                }
            }
        }
        Value::Array(items) => {
            for item in items {
                collect_references(item, into);
            }
        }
        _ => {}
    }
}

#[tokio::test]
async fn responses_match_their_schemas() {
    let api = TestApi::new().await;
    let (id, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    api.post("/v1/znodes/a", "x").await;
    api.post("/v1/znodes/a/b", vec![0xff]).await;
    let provider = r#"{"host":"h","port":1}"#;
    api.send("POST /v1/services/web/providers", &auth, provider).await;

    let document = api.get("/openapi.json").await.json();
    for (request_line, template) in [
        ("GET /v1/znodes/a", "/v1/znodes/{path}"),
        ("GET /v1/children/a?values=true&stats=true", "/v1/children/{path}"),
        ("GET /v1/acl/a", "/v1/acl/{path}"),
        ("POST /v1/znodes/c", "/v1/znodes/{path}"),
        ("PUT /v1/znodes/c", "/v1/znodes/{path}"),
        ("DELETE /v1/znodes/c", "/v1/znodes/{path}"),
        ("GET /v1/znodes/none", "/v1/znodes/{path}"),
        ("GET /v1/sessions", "/v1/sessions"),
        (&format!("GET /v1/sessions/{id}"), "/v1/sessions/{session}"),
        (&format!("PUT /v1/sessions/{id}"), "/v1/sessions/{session}"),
        ("GET /v1/services", "/v1/services"),
        ("GET /v1/services/web", "/v1/services/{name}"),
        ("GET /v1/overview", "/v1/overview"),
        ("GET /v1/sd/prometheus?service=web,none", "/v1/sd/prometheus"),
        ("GET /v1/poll?watch=subtree:/", "/v1/poll"),
        ("GET /v1/poll?watch=subtree:/&since=0", "/v1/poll"),
        ("GET /v1/policies", "/v1/policies"),
        ("GET /v1/policies/disconnect/none", "/v1/policies/{kind}/{name}"),
        ("DELETE /v1/policies/disconnect/none", "/v1/policies/{kind}/{name}"),
        ("GET /v1/cluster", "/v1/cluster"),
        ("GET /v1/digest", "/v1/digest"),
        ("GET /healthz", "/healthz"),
        ("GET /readyz", "/readyz"),
        (&format!("DELETE /v1/sessions/{id}"), "/v1/sessions/{session}"),
    ] {
        let response = api.send(request_line, &auth, "").await;
        let method = request_line.split(' ').next().unwrap().to_ascii_lowercase();
        let responses = &document["paths"][template][&method]["responses"];
        let described = responses.get(response.status.to_string()).unwrap_or(&responses["default"]);

        let declared = described["headers"].as_object().unwrap();
        for name in response.headers.keys().map(|name| name.as_str()) {
            let is_declared = declared.keys().any(|known| known.eq_ignore_ascii_case(name));
            let is_general =
                name.starts_with("content-") || ["cache-control", "vary"].contains(&name);
            assert!(is_declared || is_general, "{request_line} does not declare {name}");
        }

        let schema = &described["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{request_line} returns {} without a schema", response.status);

        let mut root = serde_json::json!({"components": document["components"]});
        for (name, value) in schema.as_object().unwrap() {
            root[name] = value.clone();
        }
        let validator = jsonschema::draft202012::new(&root).unwrap();
        let errors: Vec<_> =
            validator.iter_errors(&response.json()).map(|e| e.to_string()).collect();
        assert!(errors.is_empty(), "{request_line}: {errors:?} in {}", response.json());
    }
}

/// Every operation of the latest release, with its parameters and the fields of its request and
/// responses.
const RELEASED: &str = include_str!("../../../../tests/released/api.txt");

#[tokio::test]
async fn everything_that_was_released_is_still_described() {
    let api = TestApi::new().await;
    let document = api.get("/openapi.json").await.json();

    let mut described = BTreeSet::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let name = format!("{method} {template}");
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let part = |key: &str| parameter[key].as_str().unwrap().to_owned();
                described.insert(format!("{name} {} {}", part("in"), part("name")));
            }

            let responses = operation["responses"].as_object().unwrap().iter();
            let responses = responses.map(|(status, response)| (status.as_str(), response));
            for (location, body) in responses.chain([("request", &operation["requestBody"])]) {
                for content in body["content"]
                    .as_object()
                    .into_iter()
                    .flat_map(|content_types| content_types.values())
                {
                    let prefix = format!("{name} {location} ");
                    collect_fields(&document, &content["schema"], &prefix, &[], &mut described);
                }
            }
            described.insert(name);
        }
    }

    let missing: Vec<_> = RELEASED.lines().filter(|line| !described.contains(*line)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Collects the dotted paths of all fields in `schema`. `visited` holds the references that led
/// here, to stop at cycles.
fn collect_fields(
    document: &Value,
    schema: &Value,
    prefix: &str,
    visited: &[&str],
    into: &mut BTreeSet<String>,
) {
    if let Some(reference) = schema["$ref"].as_str() {
        if !visited.contains(&reference) {
            let schema = document.pointer(reference.strip_prefix('#').unwrap()).unwrap();
            collect_fields(document, schema, prefix, &[visited, &[reference]].concat(), into);
        }
        return;
    }

    for part in ["allOf", "oneOf", "anyOf"] {
        for schema in schema[part].as_array().into_iter().flatten() {
            collect_fields(document, schema, prefix, visited, into);
        }
    }
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        into.insert(format!("{prefix}{name}"));
        collect_fields(document, schema, &format!("{prefix}{name}."), visited, into);
    }
    if schema["items"].is_object() {
        collect_fields(document, &schema["items"], &format!("{prefix}[]."), visited, into);
    }
}
