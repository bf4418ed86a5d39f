//! The default service, which describes each request as JSON so that a plugin's edits are visible.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::commands::support::process;

/// The largest body that a plugin can set.
const MAX_BODY: usize = 1 << 20;

/// Serves until dropped.
pub(super) async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            stream = process::accept(|| listener.accept()) => {
                let http = hyper::server::conn::http1::Builder::new();
                connections.spawn(http.serve_connection(TokioIo::new(stream), service_fn(echo)));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn echo(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, http::Error> {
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
    let (method, path) = (head.method.as_str(), head.uri.to_string());
    let json = json!({ "name": "echo", "method": method, "path": path, "headers": headers, "body": body });
    Response::builder().header(CONTENT_TYPE, "application/json").body(Full::from(format!("{json:#}\n")))
}
