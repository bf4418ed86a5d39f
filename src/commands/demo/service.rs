//! The demo's example service, which echoes the request line.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::commands::support::process;

/// Serves until dropped.
pub(super) async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            stream = process::accept(|| listener.accept()) => {
                let http = hyper::server::conn::http1::Builder::new();
                connections.spawn(http.serve_connection(TokioIo::new(stream), service_fn(hello)));
            }
            // The agent reports connection errors.
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn hello(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let mut text = format!(
        "Hello from a service behind piko!\n{} {} (from {})\n",
        request.method(),
        request.uri(),
        header("x-forwarded-for").unwrap_or("unknown"),
    );
    if let Some(tenant) = header("x-tenant") {
        text = format!("{text}x-tenant: {tenant}\n");
    }
    Ok(Response::new(Full::new(Bytes::from(text))))
}
