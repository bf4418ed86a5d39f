//! OTLP trace export: one trace from the client's span to the service.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use piko_test_support::program::{agent, cluster};
use piko_test_support::{client, eventually};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tower_service::Service as _;

use crate::piko;

/// The example `traceparent` from the W3C specification, with the sampled flag set.
const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// The collector rejects a span with this endpoint.
const REJECTED: &str = "rejected-by-collector";

/// Spans, each with the name of the program that sent it.
#[derive(Clone, Default)]
struct SpanLog(Arc<Mutex<Vec<(String, Span)>>>);

/// An OTLP collector for gRPC and HTTP that requires an API key. gRPC uses the server generated from OpenTelemetry's
/// own definitions, as real collectors do.
struct Collector {
    addr: SocketAddr,
    log: SpanLog,
    _task: AbortOnDropHandle<()>,
}

impl Collector {
    async fn start() -> Collector {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let log = SpanLog::default();
        let kept = log.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let kept = kept.clone();
                connections.spawn(async move {
                    let service = service_fn(|request| collect(request, kept.clone()));
                    let http = auto::Builder::new(TokioExecutor::new());
                    // A killed process does not close cleanly.
                    let _ = http.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Collector { addr, log, _task: AbortOnDropHandle::new(task) }
    }

    /// Waits for `count` spans of a trace, and returns them by program and name.
    async fn trace(&self, id: &str, count: usize) -> HashMap<(String, String), Span> {
        let id = hex(id);
        eventually(&format!("{count} spans"), || async {
            let log = self.log.0.lock();
            let of_it = log.iter().filter(|(_, span)| span.trace_id == id);
            let spans: HashMap<_, _> = of_it
                .map(|(from, span)| ((format!("{from} {}", span.kind), span.name.clone()), span.clone()))
                .collect();
            (spans.len() >= count).then_some(spans)
        })
        .await
    }
}

async fn collect(request: Request<Incoming>, log: SpanLog) -> Result<Response<Body>, hyper::Error> {
    assert_eq!(request.headers()["x-key"], "öffne dich");
    if request.headers()[header::CONTENT_TYPE] == "application/grpc" {
        let Ok(response) = TraceServiceServer::new(log).call(request).await;
        return Ok(response);
    }
    assert_eq!(request.uri().path(), "/v1/traces");
    let message = request.into_body().collect().await?.to_bytes();
    let is_rejected = message.windows(REJECTED.len()).any(|part| part == REJECTED.as_bytes());
    log.keep(ExportTraceServiceRequest::decode(message).unwrap());
    if is_rejected {
        let partial_success =
            Some(ExportTracePartialSuccess { rejected_spans: 1, error_message: "too old".into() });
        let response = ExportTraceServiceResponse { partial_success }.encode_to_vec();
        return Ok(Response::new(Body::new(Full::new(Bytes::from(response)))));
    }
    Ok(Response::default())
}

#[tonic::async_trait]
impl TraceService for SpanLog {
    async fn export(
        &self,
        request: tonic::Request<ExportTraceServiceRequest>,
    ) -> Result<tonic::Response<ExportTraceServiceResponse>, tonic::Status> {
        self.keep(request.into_inner());
        Ok(ExportTraceServiceResponse::default().into())
    }
}

impl SpanLog {
    fn keep(&self, message: ExportTraceServiceRequest) {
        for of_resource in message.resource_spans {
            let about = of_resource.resource.unwrap().attributes;
            let name = about.iter().find(|about| about.key == "service.name").unwrap();
            let Some(Value::StringValue(name)) = name.value.clone().unwrap().value else {
                panic!("{name:?}")
            };
            let spans = of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().extend(spans.map(|span| (name.clone(), span)));
        }
    }
}

fn hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Starts a service that echoes the `traceparent` header.
async fn service() -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(|request: Request<Incoming>| async move {
                let read = request.headers().get("traceparent").map_or("", |value| value.to_str().unwrap());
                Ok::<_, std::convert::Infallible>(Response::new(Full::new(Bytes::from(read.to_owned()))))
            });
            let http = hyper::server::conn::http1::Builder::new();
            connections.spawn(http.serve_connection(TokioIo::new(stream), service));
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

fn attribute<'s>(span: &'s Span, key: &str) -> Option<&'s Value> {
    span.attributes.iter().find(|attr| attr.key == key)?.value.as_ref()?.value.as_ref()
}

/// Writes a configuration file that points at the collector.
fn config(collector: &Collector, protocol: &str, ratio: f64) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("traces.yaml");
    let text = format!(
        "traces: {{endpoint: 'http://{}', protocol: {protocol}, sample_ratio: {ratio}, headers: {{x-key: öffne dich}}}}\n",
        collector.addr
    );
    std::fs::write(&file, text).unwrap();
    let flag = format!("--config.path={}", file.display());
    (dir, flag)
}

/// `SPAN_KIND_SERVER`, and `SPAN_KIND_CLIENT`.
const SPAN_KIND_SERVER: i32 = 2;
const SPAN_KIND_CLIENT: i32 = 3;

#[tokio::test]
async fn request_over_two_nodes_forms_one_trace() {
    for protocol in ["grpc", "http"] {
        let collector = Collector::start().await;
        let (_dir, flag) = config(&collector, protocol, 0.0);
        let nodes = cluster(piko(), 2, &[&flag]).await;
        let (addr, _service) = service().await;
        let _agent =
            agent(piko(), nodes[0].upstream, &format!("traced/{addr}"), &[&flag, "--connect.tunnels=1"]);
        for node in &nodes {
            node.routes("traced", 200).await;
        }
        // Through the node without the agent.
        let headers = [("x-piko-endpoint", "traced"), ("traceparent", TRACEPARENT)];
        let response = client::get(nodes[1].proxy, "/a?secret=1", &headers).await.unwrap();
        let spans = collector.trace(&TRACEPARENT[3..35], 5).await;
        let named = |program: &str, kind: i32, name: &str| {
            let span = spans.get(&(format!("{program} {kind}"), name.to_owned()));
            span.unwrap_or_else(|| panic!("{program} {kind} {name}: {:?}", spans.keys()))
        };
        let chain = [
            named("piko-server", SPAN_KIND_SERVER, "GET"),
            named("piko-server", SPAN_KIND_CLIENT, "tunnel"),
            named("piko-server", SPAN_KIND_SERVER, "relay"),
            named("piko-agent", SPAN_KIND_SERVER, "GET"),
            named("piko-agent", SPAN_KIND_CLIENT, "GET"),
        ];
        let mut parent = hex(&TRACEPARENT[36..52]);
        for span in chain {
            assert_eq!(span.parent_span_id, parent, "{protocol} {}", span.name);
            parent = span.span_id.clone();
        }
        // The last span is the parent of the service's span.
        assert_eq!(response.text().len(), TRACEPARENT.len());
        assert_eq!((hex(&response.text()[36..52]), &response.text()[53..]), (parent, "01"));

        let [request, attempt, ..] = chain;
        assert_eq!(attribute(request, "url.path"), Some(&Value::StringValue("/a".into())));
        assert_eq!(attribute(request, "http.response.status_code"), Some(&Value::IntValue(200)));
        assert_eq!(attribute(request, "piko.endpoint"), Some(&Value::StringValue("traced".into())));
        assert_eq!(attribute(attempt, "piko.upstream.kind"), Some(&Value::StringValue("node".into())));
        let all = format!("{spans:?}");
        assert!(!all.contains("secret"), "{all}");
    }
}

#[tokio::test]
async fn a_failure_has_its_code_and_untraced_requests_have_no_span() {
    let collector = Collector::start().await;
    let (_dir, flag) = config(&collector, "grpc", 0.0);
    let mut nodes = cluster(piko(), 1, &[&flag]).await;
    let (addr, _service) = service().await;
    // The agent would sample every request if it made the decision.
    let (_dir, all) = config(&collector, "grpc", 1.0);
    let mut agent = agent(piko(), nodes[0].upstream, &format!("traced/{addr}"), &[&all]);
    nodes[0].routes("traced", 200).await;
    // No incoming decision: the node does not sample and the agent follows. The service may still start a trace.
    let response = client::get(nodes[0].proxy, "/", &[("x-piko-endpoint", "traced")]).await.unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(response.text(), "", "the service reads no traceparent");
    // The client opted out of sampling.
    let unsampled = TRACEPARENT.replace("-01", "-00");
    let headers = [("x-piko-endpoint", "traced"), ("traceparent", unsampled.as_str())];
    assert_eq!(client::get(nodes[0].proxy, "/", &headers).await.unwrap().text(), unsampled);

    let headers = [("x-piko-endpoint", "nobody"), ("traceparent", TRACEPARENT)];
    let response = client::get(nodes[0].proxy, "/", &headers).await.unwrap();
    assert_eq!(response.status, 502);
    // Pending spans are flushed at shutdown.
    agent.signal("TERM");
    agent.ended("the agent exits").await;
    let node = nodes.pop().unwrap();
    node.program.signal("TERM");
    let spans = collector.trace(&TRACEPARENT[3..35], 1).await;
    let [span] = &spans.values().collect::<Vec<_>>()[..] else { panic!("{spans:?}") };
    assert_eq!(
        attribute(span, "error.type"),
        Some(&Value::StringValue(response.header("x-piko-error").into()))
    );
    assert_eq!(span.status.as_ref().unwrap().code, 2, "STATUS_CODE_ERROR");
    assert_eq!(collector.log.0.lock().len(), 1, "requests that are not traced have no span");
}

/// Lets an operator raise the sample ratio on a running node.
#[tokio::test]
async fn reload_changes_the_sample_ratio() {
    let collector = Collector::start().await;
    let (dir, flag) = config(&collector, "http", 0.0);
    let nodes = cluster(piko(), 1, &[&flag]).await;
    let send_request = || client::get(nodes[0].proxy, "/", &[("x-piko-endpoint", "nobody")]);
    send_request().await.unwrap();
    let file = dir.path().join("traces.yaml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("sample_ratio: 0", "sample_ratio: 1")).unwrap();
    nodes[0].program.signal("HUP");
    eventually("requests are traced", || async {
        send_request().await.unwrap();
        (!collector.log.0.lock().is_empty()).then_some(())
    })
    .await;
    let log = nodes[0].program.log();
    assert!(!log.contains("need a restart"), "{log}");
}

#[tokio::test]
async fn spans_that_a_collector_rejects_count_as_dropped() {
    let collector = Collector::start().await;
    let (_dir, flag) = config(&collector, "http", 1.0);
    let nodes = cluster(piko(), 1, &[&flag]).await;
    client::get(nodes[0].proxy, "/", &[("x-piko-endpoint", REJECTED)]).await.unwrap();
    assert!(
        nodes[0].program.line_with("traces: dropped spans").await.contains("the collector rejected them")
    );
}
