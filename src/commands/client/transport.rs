//! The transport of the commands' HTTP requests.
//!
//! Unlike a node's outbound client, it ignores proxy variables and redirects, streams responses, and keeps an error's
//! causes, from which hints are derived.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::TokioExecutor;
use piko_net::tls::{ClientTls, HttpVersion};

/// Sends a request on a new connection, and waits for the response head.
pub(crate) async fn send(request: Request<Full<Bytes>>, tls: ClientTls) -> Result<Response<Incoming>, Error> {
    Client::builder(TokioExecutor::new())
        .build(tls.connector(HttpConnector::new(), HttpVersion::Http1))
        .request(request)
        .await
}

/// Reads a body of at most `max` bytes.
pub(super) async fn collect(body: Incoming, max: usize) -> anyhow::Result<Bytes> {
    let body = Limited::new(body, max).collect().await;
    Ok(body.map_err(|e| anyhow::anyhow!("read response: {e}"))?.to_bytes())
}
