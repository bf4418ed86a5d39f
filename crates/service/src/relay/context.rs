//! What the relay of an HTTP request needs from its caller.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use piko_tunnel::Windows;
use piko_tunnel::stream::body::RecvBody;
use piko_wire::EndpointId;

use crate::client::body::{Body, BodyTap};
use crate::client::request::ServiceRequest;

/// The direction of a body.
#[derive(Debug, Clone, Copy)]
pub enum Direction {
    /// The body goes to the service.
    Up,
    /// The body goes to the client.
    Down,
}

/// The settings and observers of one request. The defaults limit, change and record nothing.
pub trait RequestContext {
    /// Returns the endpoint, for logs.
    fn endpoint(&self) -> &EndpointId;

    /// Returns the connection that carries the response.
    fn windows(&self) -> &Arc<Windows>;

    /// Returns the time limit for the response head.
    fn timeout(&self) -> Option<Duration> {
        None
    }

    /// Removes the protocols that the client may not upgrade to.
    fn permit_upgrades(&self, _: &mut ServiceRequest) {}

    /// Wraps a streaming request body.
    fn request_body(&self, body: RecvBody) -> Body {
        Body::streaming(body)
    }

    /// Returns an observer for the response body, or for either direction of an upgrade.
    fn tap(&self, _: Direction) -> Option<Box<dyn BodyTap>> {
        None
    }

    /// Edits the service's response headers.
    fn rewrite_response(&self, _: &mut HeaderMap) {}

    /// Observes the response head that the client gets.
    fn record_response(&self, _: StatusCode, _: &HeaderMap) {}

    /// Returns the response headers selected for the access log.
    fn logged_headers(&self, _: &HeaderMap) -> Option<String> {
        None
    }
}
