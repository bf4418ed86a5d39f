//! The admin API against its OpenAPI description.

use std::path::Path;

use bytes::Bytes;
use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::program::{Node, agent, run};
use piko_test_support::redis::Redis;
use piko_test_support::service::Service;
use piko_test_support::{eventually, require};
use serde_json::{Value, json};

use crate::piko;

const KEY: &str = "0123456789abcdef0123456789abcdef";

fn description() -> Value {
    serde_json::from_str(include_str!("../../../gateway/src/admin/openapi.json")).unwrap()
}

fn resolve<'a>(api: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |target| api.pointer(&target[1..]).expect(target))
}

/// Validates the subset of JSON Schema that the description uses. The error is the location of the first mismatch.
fn validate(api: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
    let schema = resolve(api, schema);
    let list = |keyword: &str| schema[keyword].as_array().into_iter().flatten();
    let has_type = |name: &Value| match name.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("unknown type {other}"),
    };
    let type_matches = match &schema["type"] {
        Value::Null => true,
        Value::Array(names) => names.iter().any(has_type),
        name => has_type(name),
    };
    let is_listed = schema["enum"].as_array().is_none_or(|allowed| allowed.contains(value));
    let is_complete = list("required").all(|name| value.get(name.as_str().unwrap()).is_some());
    if !(type_matches && is_listed && is_complete) {
        return Err(format!("{at}: {value} does not match {schema}"));
    }
    for part in list("allOf") {
        validate(api, part, value, at)?;
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let field_schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        validate(api, field_schema, field, &format!("{at}.{name}"))?;
    }
    for item in value.as_array().into_iter().flatten() {
        validate(api, &schema["items"], item, &format!("{at}[]"))?;
    }
    Ok(())
}

fn check_response(api: &Value, operation: &Value, response: &HttpResponse) {
    let responses = &operation["responses"];
    let at = operation["operationId"].as_str().unwrap();
    let described = resolve(api, responses.get(response.status.to_string()).unwrap_or(&responses["default"]));
    let Some(content) = described.get("content") else { return };
    let kind = response.header("content-type").split(';').next().unwrap();
    let media = content.get(kind).unwrap_or_else(|| panic!("{at}: undescribed content type {kind:?}"));
    if kind == "application/json" {
        validate(api, &media["schema"], &serde_json::from_slice(&response.body).unwrap(), at).unwrap();
    }
}

/// Builds a request target from the required parameters.
fn target(api: &Value, path: &str, operation: &Value, tunnel: &str) -> String {
    let mut target = path.to_owned();
    let mut query = vec![];
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let parameter = resolve(api, parameter);
        let name = parameter["name"].as_str().unwrap();
        let value = match name {
            "node" => "local",
            "tunnel" | "id" => tunnel,
            "request" | "other" => "1",
            "name" | "endpoint" => "shop",
            "after" if path.ends_with("/news") => "0",
            _ if parameter["required"] == true => "example",
            _ => continue,
        };
        match parameter["in"].as_str() {
            Some("path") => target = target.replace(&format!("{{{name}}}"), value),
            _ => query.push(format!("{name}={value}")),
        }
    }
    if query.is_empty() { target } else { format!("{target}?{}", query.join("&")) }
}

#[test]
fn validator_rejects_a_mismatch() {
    let api = description();
    let schema = json!({ "$ref": "#/components/schemas/Endpoint" });
    let valid = json!({ "endpoint": "shop", "protocol": "http", "upstreams": 1, "nodes": ["a"], "new": 1 });
    assert_eq!(validate(&api, &schema, &valid, ""), Ok(()));
    for (name, value) in [("protocol", json!("smtp")), ("upstreams", json!(1.5)), ("nodes", json!([1]))] {
        let mut invalid = valid.clone();
        invalid[name] = value;
        assert!(validate(&api, &schema, &invalid, "").is_err(), "{name}");
    }
    assert!(validate(&api, &schema, &json!({}), "").is_err());
}

/// The routes are the path literals in the admin port's source. One that ends in a slash is a prefix.
#[test]
fn every_route_is_described() {
    let api = description();
    let paths: Vec<&String> = api["paths"].as_object().unwrap().keys().collect();
    let is_path = |text: &&str| {
        text.len() > 1
            && text.starts_with('/')
            && text.bytes().all(|byte| byte.is_ascii_lowercase() || b"/._-".contains(&byte))
    };
    let mut found = 0;
    let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("gateway/src/admin")];
    while let Some(file) = pending.pop() {
        if file.is_dir() {
            pending.extend(std::fs::read_dir(&file).unwrap().map(|entry| entry.unwrap().path()));
        }
        if file.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let source = std::fs::read_to_string(&file).unwrap();
        let code = source.split("#[cfg(test)]").next().unwrap();
        // The files of the cluster page are not an API.
        for route in code.split('"').filter(is_path).filter(|route| !route.starts_with("/ui/")) {
            let is_match =
                |path: &&String| *path == route || (route.ends_with('/') && path.starts_with(route));
            assert!(paths.iter().any(is_match), "add {route} of {} to openapi.json", file.display());
            found += 1;
        }
    }
    assert!(found > 20, "only {found} routes found");
}

#[tokio::test]
async fn every_operation_responds_as_described() {
    require!("redis-server");
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    let config = dir.path().join("piko.yaml");
    std::fs::write(&key, KEY).unwrap();
    let token = run(piko(), &["token", "new", "--admin", "--key-file", key.to_str().unwrap()]);
    let bearer = format!("Bearer {}", String::from_utf8(token.stdout).unwrap().trim());
    let auth = [("authorization", bearer.as_str())];
    let routes = json!({ "routes": [{ "path": "/", "endpoint": "shop" }] });
    let plugin =
        json!({ "name": "routes", "path": "builtin:path-router", "endpoints": ["other"], "config": routes });
    let redis = Redis::start().await;
    let admin = json!({ "auth": { "hmac_secret_key": KEY } });
    let store = json!({ "url": redis.url(), "timeout": "10s" });
    let settings =
        json!({ "admin": admin, "plugins": [plugin], "store": store, "dynamic": { "store": true } });
    std::fs::write(&config, settings.to_string()).unwrap();
    let node = Node::start(piko(), &[], &["--config.path", config.to_str().unwrap()]);
    let fetch = |path: &'static str| {
        let admin = node.admin;
        async move { serde_json::from_slice::<Value>(&get(admin, path, &auth).await.ok()?.body).ok() }
    };
    eventually("the node is ready", || async {
        (fetch("/status/node").await?["phase"] == "serving").then_some(())
    })
    .await;
    let service = Service::start("shop").await;
    let inspect = ["--inspect.bind-addr=127.0.0.1:0", "--inspect.nodes"];
    let _agent = agent(piko(), node.upstream, &format!("shop/{}", service.addr), &inspect);
    node.routes("shop", 200).await;
    eventually("there is an event", || async { fetch("/status/events").await?["events"].get(0).map(|_| ()) })
        .await;
    let tunnel = fetch("/status/upstream/tunnels").await.unwrap()[0]["id"].to_string();

    let api = description();
    assert_eq!(fetch("/openapi.json").await.unwrap(), api);
    for (path, item) in api["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let method = method.to_uppercase();
            let target = target(&api, path, operation, &tunnel);
            let anonymous = send(node.admin, &method, &target, &[], Bytes::new()).await.unwrap();
            let is_public = operation["security"] == json!([]);
            assert_eq!(anonymous.status, if is_public { 200 } else { 401 }, "{method} {target}");
            check_response(&api, operation, &anonymous);
            // A stream does not end. The `events` module reads it.
            if operation["responses"]["200"]["content"].get("text/event-stream").is_some() {
                continue;
            }
            let body = if operation["requestBody"].is_null() { "" } else { "{}" };
            let response = send(node.admin, &method, &target, &auth, body.into()).await.unwrap();
            // The only node cannot be drained, and has no certificate.
            let expected = match operation["operationId"].as_str() {
                Some("drain") => 409,
                Some("renewCertificate") => 404,
                _ => 200,
            };
            assert_eq!(response.status, expected, "{method} {target}: {}", response.text());
            check_response(&api, operation, &response);
        }
    }
}
