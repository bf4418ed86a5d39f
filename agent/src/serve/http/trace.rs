//! Trace spans for a request: a server span for the whole request, and a client span for the call to the service.

use http::{StatusCode, request};
use piko_service::client::error::AgentFailure;
use piko_telemetry::traces::{Context, Recording, TRACEPARENT};

use crate::service::Service;

/// The spans of one request. Both end when this is dropped.
pub(crate) struct Spans {
    /// This field is declared first, so that the child span ends first.
    client: Recording,
    server: Recording,
}

impl Spans {
    /// Starts the spans and sets `traceparent` if the request is sampled. Other requests are left unchanged, so that
    /// the service can make its own sampling decision. `by_nodes` is whether the node has made the sampling decision.
    pub(crate) fn begin(service: &Service, head: &mut request::Parts, by_nodes: bool) -> Option<Spans> {
        let traces = &service.traces;
        if !traces.is_on() {
            return None;
        }
        let name = || head.method.as_str().into();
        let caller = Context::of(&head.headers);
        let mut server = if by_nodes { traces.join(caller, name)? } else { traces.begin(caller, name)? };
        server.set("http.request.method", Some(head.method.as_str()));
        server.set("url.path", Some(head.uri.path()));
        server.set("piko.endpoint", Some(service.endpoint.as_str()));
        let mut client = server.ask(head.method.as_str());
        client.set("http.request.method", Some(head.method.as_str()));
        client.set_address(["server.address", "server.port"], service.addr.as_str());
        head.headers.insert(TRACEPARENT, client.traceparent());
        Some(Spans { client, server })
    }

    /// Records the outcome.
    pub(crate) fn finish(&mut self, status: StatusCode, failed: Option<AgentFailure>) {
        for span in [&mut self.client, &mut self.server] {
            span.set("http.response.status_code", Some(status.as_u16()));
            // Client errors do not mark a span as failed.
            if let Some(failure) = failed.filter(|failure| failure.row().status.is_server_error()) {
                span.fail(failure.row().code);
            }
        }
    }
}
