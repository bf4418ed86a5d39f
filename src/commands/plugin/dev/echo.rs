//! The default service, which describes each request as JSON so that a plugin's edits are visible.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response};
use serde_json::json;

/// The largest body that a plugin can set.
const MAX_BODY: usize = 1 << 20;

pub(super) async fn respond(request: Request<Incoming>) -> anyhow::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = match Limited::new(body, MAX_BODY).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(e) => format!("(not shown: {e})"),
    };
    let values = |name| {
        let values = head.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        values.collect::<Vec<_>>().join(", ")
    };
    let headers: BTreeMap<_, _> = head.headers.keys().map(|name| (name.as_str(), values(name))).collect();
    let method = head.method.as_str();
    let path = head.uri.to_string();
    let json = json!({ "name": "echo", "method": method, "path": path, "headers": headers, "body": body });
    Ok(Response::builder()
        .header(CONTENT_TYPE, "application/json")
        .body(Full::from(format!("{json:#}\n")))?)
}
