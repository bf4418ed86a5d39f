//! What a trace says of a request at this agent: a span for all of it, and one for its service.

use http::{StatusCode, request};
use piko_telemetry::traces::{Context, Recording, TRACEPARENT};

use crate::client::error::Failure;
use crate::service::Service;

/// Both end when they are dropped.
pub(crate) struct Spans {
    /// The inner one first.
    client: Recording,
    server: Recording,
}

impl Spans {
    /// Begins them, if the request is traced, and tells its service so in `traceparent`. Any other request stays as it came:
    /// a service with traces of its own decides on it by itself. `by_nodes`: nodes decide on what is traced.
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

    /// What came of it.
    pub(crate) fn finish(&mut self, status: StatusCode, failed: Option<Failure>) {
        for span in [&mut self.client, &mut self.server] {
            span.set("http.response.status_code", Some(status.as_u16()));
            // What a client did wrong is no failure of a service's.
            if let Some(failure) = failed.filter(|failure| failure.row().status.is_server_error()) {
                span.fail(failure.row().code);
            }
        }
    }
}
