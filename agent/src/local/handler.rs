//! A tower service of the embedding program, with its type erased and its panics contained.

use std::error::Error;
use std::future::{poll_fn, ready};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_service::client::connect::Connecting;
use piko_service::client::error::AgentFailure;
use piko_service::client::pool::{IdleLimits, Pool};
use piko_service::limits::MAX_HEADERS;
use piko_tunnel::boxed::boxed;
use piko_tunnel::io::BoxIo;
use tokio::io::duplex;
use tracing::debug;

use super::IN_PROCESS_BUFFER;
use super::body::Body;
use super::client_addr::{ClientAddr, TrustedProxies};

/// Any error of the embedding program.
pub type BoxError = Box<dyn Error + Send + Sync>;

pub(crate) type HandlerResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;
type Call = dyn Fn(Request<Body>) -> BoxFuture<'static, Result<HandlerResponse, BoxError>> + Send + Sync;

/// A shared handle to the service.
#[derive(Clone)]
pub(crate) struct Handler {
    call: Arc<Call>,
    trusted: TrustedProxies,
}

impl Handler {
    pub(crate) fn new<S, B>(service: S, trusted: TrustedProxies) -> Handler
    where
        S: tower_service::Service<Request<Body>, Response = Response<B>> + Clone + Send + Sync + 'static,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let call = move |request| -> BoxFuture<'static, _> {
            let mut service = service.clone();
            boxed(|| async move {
                poll_fn(|cx| service.poll_ready(cx).map_err(Into::into)).await?;
                let response = service.call(request).await.map_err(Into::into)?;
                Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
            })
        };
        Handler { call: Arc::new(call), trusted }
    }

    /// Returns the address of a request's client.
    pub(crate) fn client(&self, headers: &HeaderMap) -> ClientAddr {
        ClientAddr::or_unspecified(self.trusted.client(headers))
    }

    /// Calls the service. An error or a panic counts as a closed connection, which is what a server would make of it.
    pub(crate) async fn call(
        &self,
        mut request: Request<Body>,
        client: ClientAddr,
    ) -> Result<HandlerResponse, AgentFailure> {
        let extensions = request.extensions_mut();
        extensions.insert(client);
        #[cfg(feature = "axum")]
        {
            extensions.insert(axum::extract::ConnectInfo(client));
            extensions.insert(axum::extract::ConnectInfo(client.0));
        }
        // A panic needs no log line here, because the panic hook has reported it.
        let called = AssertUnwindSafe(async { (self.call)(request).await }).catch_unwind().await;
        match called {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                debug!(%error, "service failed");
                Err(AgentFailure::Closed)
            }
            Err(_panic) => Err(AgentFailure::Closed),
        }
    }

    /// Returns a pool of in-memory HTTP/1.1 connections to the service, for one request. Upgrades need it: frameworks
    /// take the upgraded connection from hyper's `OnUpgrade`, which only hyper's server can create.
    pub(crate) fn over_http1(&self, headers: &HeaderMap) -> Pool {
        let handler = self.clone();
        let client = self.client(headers);
        let connect = move || -> Connecting { Box::pin(ready(Ok(handler.clone().connect(client)))) };
        Pool::custom(Arc::new(connect), IdleLimits::default(), 1)
    }

    /// Opens an in-memory connection, and serves the handler on its other end.
    fn connect(self, client: ClientAddr) -> BoxIo {
        let (near, far) = duplex(IN_PROCESS_BUFFER);
        let service = service_fn(move |request: Request<_>| {
            let handler = self.clone();
            async move {
                let called = handler.call(request.map(Body::from_http1), client).await;
                called.map_err(|failure| failure.row().message)
            }
        });
        let mut builder = http1::Builder::new();
        let serving = builder.max_headers(MAX_HEADERS).serve_connection(TokioIo::new(far), service);
        // The task ends with the upgrade, or when `near` is dropped.
        tokio::spawn(serving.with_upgrades());
        Box::new(near)
    }
}
