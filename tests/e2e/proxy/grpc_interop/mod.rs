//! The gRPC interop cases with tonic at both ends: direct, through one node, and through two.

mod service;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use http::uri::PathAndQuery;
use piko_test_support::program::{agent, cluster};
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::piko;
use service::{INITIAL, Json, Service, TRAILING, payload};

const CALL: &str = "/interop.Test/Call";
const SUM: &str = "/interop.Test/Sum";
const MESSAGE: &str = "test status message";
const SPECIAL: &str = "\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n";

/// One path to the service.
struct Route<'a> {
    name: &'static str,
    channel: Channel,
    service: &'a Service,
}

impl Route<'_> {
    async fn client(&self) -> Grpc<Channel> {
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.unwrap();
        client
    }

    async fn unary(&self, path: &'static str, request: Request<Value>) -> Result<Response<Value>, Status> {
        self.client().await.unary(request, PathAndQuery::from_static(path), Json).await
    }

    async fn streaming(
        &self,
        requests: Request<impl Stream<Item = Value> + Send + 'static>,
    ) -> Result<Response<Streaming<Value>>, Status> {
        self.client().await.streaming(requests, PathAndQuery::from_static(CALL), Json).await
    }

    /// Waits until the service has no active calls.
    async fn all_ended(&self) {
        let active = || async { (self.service.active() == 0).then_some(()) };
        eventually(&format!("{}: the service's calls have ended", self.name), active).await;
    }
}

/// Returns a sender and its request stream. Dropping the sender ends the stream.
fn messages() -> (tokio::sync::mpsc::UnboundedSender<Value>, impl Stream<Item = Value> + Send + 'static) {
    let (send, receive) = tokio::sync::mpsc::unbounded_channel();
    let next = async |mut receive: tokio::sync::mpsc::UnboundedReceiver<Value>| {
        receive.recv().await.map(|message| (message, receive))
    };
    (send, stream::unfold(receive, next))
}

fn length(message: &Value) -> usize {
    message["payload"].as_str().unwrap_or_default().len()
}

async fn unary_empty_and_large(route: &Route<'_>) {
    let empty = route.unary(CALL, Request::new(json!({}))).await.unwrap().into_inner();
    assert_eq!((length(&empty), &empty["heard"]), (0, &json!(0)));
    let large = json!({"sizes": [314_159], "payload": payload(271_828)});
    let large = route.unary(CALL, Request::new(large)).await.unwrap().into_inner();
    assert_eq!(
        (large["payload"].as_str(), &large["heard"]),
        (Some(payload(314_159).as_str()), &json!(271_828))
    );
}

async fn client_streaming(route: &Route<'_>) {
    let sizes = [27_182, 8, 1_828, 45_904];
    let requests = stream::iter(sizes).map(|size| json!({"payload": payload(size)}));
    let path = PathAndQuery::from_static(SUM);
    let sum = route.client().await.client_streaming(Request::new(requests), path, Json).await.unwrap();
    assert_eq!(sum.into_inner(), json!({"sum": 74_922}));
}

async fn server_streaming(route: &Route<'_>) {
    let request = Request::new(json!({"sizes": [31_415, 9, 2_653, 58_979]}));
    let path = PathAndQuery::from_static(CALL);
    let responses = route.client().await.server_streaming(request, path, Json).await.unwrap().into_inner();
    let lengths: Vec<_> = responses.map(|response| length(&response.unwrap())).collect().await;
    assert_eq!(lengths, [31_415, 9, 2_653, 58_979]);
}

/// Each request is sent after the previous response arrives.
async fn ping_pong(route: &Route<'_>) {
    let (send, requests) = messages();
    let send_request =
        |size: usize| send.send(json!({"sizes": [size], "payload": payload(size / 2)})).unwrap();
    send_request(31_415);
    let mut responses = route.streaming(Request::new(requests)).await.unwrap().into_inner();
    for next in [Some(9), Some(2_653), Some(58_979), None] {
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!(response["heard"], length(&response) / 2);
        next.map(send_request);
    }
    drop(send);
    assert_eq!(responses.message().await.unwrap(), None);
}

async fn empty_stream(route: &Route<'_>) {
    let mut responses = route.streaming(Request::new(stream::empty())).await.unwrap().into_inner();
    assert_eq!(responses.message().await.unwrap(), None);
}

async fn custom_metadata(route: &Route<'_>) {
    let binary = [0xab, 0xab, 0xab, 0x00, 0xff];
    fn with<T>(message: T, binary: &[u8]) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(INITIAL, MetadataValue::from_static("test_initial_metadata_value"));
        request.metadata_mut().insert_bin(TRAILING, MetadataValue::from_bytes(binary));
        request
    }
    // tonic merges a unary response's trailers into its metadata.
    let response = route.unary(CALL, with(json!({"sizes": [1]}), &binary)).await.unwrap();
    assert_eq!(response.metadata().get(INITIAL).unwrap(), "test_initial_metadata_value");
    assert_eq!(response.metadata().get_bin(TRAILING).unwrap().to_bytes().unwrap(), &binary[..]);
    let requests = with(stream::iter([json!({"sizes": [1]})]), &binary);
    let response = route.streaming(requests).await.unwrap();
    assert_eq!(response.metadata().get(INITIAL).unwrap(), "test_initial_metadata_value");
    assert!(response.metadata().get_bin(TRAILING).is_none(), "it is a trailer");
    let mut responses = response.into_inner();
    assert_eq!(length(&responses.message().await.unwrap().unwrap()), 1);
    assert_eq!(responses.message().await.unwrap(), None);
    let trailers = responses.trailers().await.unwrap().unwrap();
    assert_eq!(trailers.get_bin(TRAILING).unwrap().to_bytes().unwrap(), &binary[..]);
}

/// An error status before any response message, and after one.
async fn statuses(route: &Route<'_>) {
    for (code, message) in [(Code::Unknown, MESSAGE), (Code::Unknown, SPECIAL), (Code::Aborted, "")] {
        let failing = json!({"status": {"code": i32::from(code), "message": message}});
        let status = route.unary(CALL, Request::new(failing.clone())).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (code, message));
        let requests = Request::new(stream::iter([json!({"sizes": [1]}), failing]));
        let mut responses = route.streaming(requests).await.unwrap().into_inner();
        assert_eq!(length(&responses.message().await.unwrap().unwrap()), 1);
        let status = responses.message().await.unwrap_err();
        assert_eq!((status.code(), status.message()), (code, message));
    }
}

async fn unimplemented(route: &Route<'_>) {
    for path in ["/interop.Test/UnimplementedCall", "/interop.UnimplementedService/Call"] {
        let status = route.unary(path, Request::new(json!({}))).await.unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::Unimplemented, format!("no method {path}").as_str())
        );
    }
}

async fn cancel_after_begin(route: &Route<'_>) {
    route.all_ended().await;
    let mut client = route.client().await;
    let call = tokio::spawn(async move {
        let requests = Request::new(stream::pending::<Value>());
        client.client_streaming::<_, _, Value, _>(requests, PathAndQuery::from_static(SUM), Json).await
    });
    let begun = || async { (route.service.active() == 1).then_some(()) };
    eventually(&format!("{}: the call has begun", route.name), begun).await;
    drop(AbortOnDropHandle::new(call));
    route.all_ended().await;
}

async fn cancel_after_first_response(route: &Route<'_>) {
    // hyper resets a stream when its response is dropped after the request has ended. The service would never end it.
    let requests = stream::iter([json!({"sizes": [31_415]}), json!({"sleep": true})]);
    let mut responses = route.streaming(Request::new(requests)).await.unwrap().into_inner();
    assert_eq!(length(&responses.message().await.unwrap().unwrap()), 31_415);
    assert_eq!(route.service.active(), 1);
    drop(responses);
    route.all_ended().await;
}

async fn timeout_on_sleeping_service(route: &Route<'_>) {
    let mut requests = Request::new(stream::iter([json!({"sleep": true})]));
    requests.set_timeout(Duration::from_millis(100));
    let status = match route.streaming(requests).await {
        Err(status) => status,
        Ok(responses) => responses.into_inner().message().await.unwrap_err(),
    };
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status:?}");
    route.all_ended().await;
}

#[tokio::test]
async fn tonic_interoperates_with_itself_through_the_tunnel() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start().await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("interop/h2c://{}", service.addr), &[]);
    for node in &nodes {
        node.routes("interop", 200).await;
    }
    let routes = [("direct", service.addr), ("one node", nodes[0].proxy), ("two nodes", nodes[1].proxy)];
    for (name, addr) in routes {
        let route = Route { name, channel: channel(addr).await, service: &service };
        macro_rules! each {
            ($($case:ident),*) => {
                $(within(&format!("{name}: {}", stringify!($case)), $case(&route)).await;)*
            };
        }
        each!(unary_empty_and_large, client_streaming, server_streaming, ping_pong, empty_stream);
        each!(custom_metadata, statuses, unimplemented);
        each!(cancel_after_begin, cancel_after_first_response, timeout_on_sleeping_service);
    }
}

/// Connects a standard channel whose authority selects the endpoint.
async fn channel(addr: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
    endpoint
        .origin(format!("http://interop.example.com:{}", addr.port()).parse().unwrap())
        .connect()
        .await
        .unwrap()
}
