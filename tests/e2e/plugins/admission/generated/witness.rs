//! The services, the auth service and the plugins' backend. They record every request under its `x-id`.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::config::{Endpoint, copied_value};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Party {
    AuthService,
    /// The `on-request` of the plugin at this position.
    RequestHook(usize),
    ResponseHook(usize),
    LocalResponseHook(usize),
    CompleteHook(usize),
    Service,
}

/// A request as one party saw it.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) party: Party,
    pub(super) endpoint: String,
    /// One item for each value. A service also has `:trailer:NAME` and `?PARAMETER`, and a later hook has `:status`.
    pub(super) fields: Vec<(String, String)>,
    /// `None` unless a service has read a body to its regular end.
    pub(super) body: Option<Bytes>,
}

impl Event {
    pub(super) fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.fields.iter().filter(move |field| field.0 == name).map(|field| field.1.as_str())
    }

    pub(super) fn value<'a>(&'a self, name: &'a str) -> &'a str {
        self.values(name).next().unwrap_or_default()
    }

    pub(super) fn is_response_hook(&self) -> bool {
        matches!(self.party, Party::ResponseHook(_) | Party::LocalResponseHook(_))
    }

    /// The items of a header that holds a list.
    fn items<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.value(name).split(',')
    }
}

#[derive(Default)]
struct Record {
    events: Vec<Event>,
    is_released: bool,
}

#[derive(Clone, Default)]
pub(super) struct Witness(Arc<watch::Sender<HashMap<String, Record>>>);

impl Witness {
    /// Serves as the service of an endpoint, or else as the auth service and the plugins' backend.
    pub(super) async fn serve(&self, service: Option<Endpoint>, tasks: &mut JoinSet<()>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let witness = self.clone();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let witness = witness.clone();
                let respond = service_fn(move |request| witness.clone().respond(service, request));
                connections.spawn(async move {
                    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), respond).await
                });
                while connections.try_join_next().is_some() {}
            }
        });
        addr
    }

    /// Waits until the events of a request meet the condition.
    pub(super) async fn wait_for(&self, id: &str, condition: impl Fn(&[Event]) -> bool) {
        let mut records = self.0.subscribe();
        let is_met = records.wait_for(|all| condition(all.get(id).map_or(&[], |record| &record.events)));
        is_met.await.unwrap();
    }

    /// Lets the response hooks of a request with `x-hold` continue.
    pub(super) fn release(&self, id: &str) {
        self.0.send_modify(|all| all.entry(id.to_owned()).or_default().is_released = true);
    }

    pub(super) fn take(&self, id: &str) -> Vec<Event> {
        let mut record = None;
        self.0.send_modify(|all| record = all.remove(id));
        record.unwrap_or_default().events
    }

    fn record(&self, event: Event) {
        self.0.send_modify(|all| all.entry(event.value("x-id").to_owned()).or_default().events.push(event));
    }

    async fn respond(
        self,
        service: Option<Endpoint>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let path = request.uri().path().to_owned();
        let response = match (service, path.strip_prefix("/auth/")) {
            (Some(endpoint), _) => self.act_as_service(endpoint, request).await,
            (None, Some(endpoint)) => self.act_as_auth_service(endpoint, request.headers()),
            (None, None) => self.act_as_backend(&path, request.uri().query().unwrap()).await,
        };
        Ok(response.body(Full::default()).unwrap())
    }

    /// Responds with the status in `x-fail`. If `x-refuse` lists the endpoint, it does not wait for the body.
    async fn act_as_service(
        &self,
        endpoint: Endpoint,
        request: Request<Incoming>,
    ) -> http::response::Builder {
        let mut fields = fields_of(request.headers(), "");
        let query = request.uri().query().unwrap_or_default();
        fields.extend(parameters(query).map(|(name, value)| (format!("?{name}"), value)));
        let mut event = Event { party: Party::Service, endpoint: endpoint.to_owned(), fields, body: None };
        let failure = event.items("x-fail").find_map(|item| item.strip_prefix(endpoint)?.strip_prefix('='));
        let status = failure.map_or(200, |status| status.parse().unwrap());
        if event.value("x-refuse") != endpoint
            && let Ok(body) = request.into_body().collect().await
        {
            if let Some(trailers) = body.trailers() {
                event.fields.extend(fields_of(trailers, ":trailer:"));
            }
            event.body = Some(body.to_bytes());
        }
        self.record(event);
        Response::builder().status(status).header("x-served-by", endpoint)
    }

    /// Allows a request unless its `x-deny` lists the endpoint.
    fn act_as_auth_service(&self, endpoint: &str, headers: &HeaderMap) -> http::response::Builder {
        let fields = fields_of(headers, "");
        let event = Event { party: Party::AuthService, endpoint: endpoint.to_owned(), fields, body: None };
        let is_denied = event.items("x-deny").any(|item| item == endpoint);
        self.record(event);
        if is_denied {
            return Response::builder().status(403);
        }
        Response::builder()
            .header("x-user", copied_value(endpoint))
            .header("x.tenant", copied_value(endpoint))
    }

    /// The actor reports a request's headers as query parameters.
    async fn act_as_backend(&self, path: &str, query: &str) -> http::response::Builder {
        let plugin = path.trim_start_matches("/plugin/p").parse().unwrap();
        let fields = parameters(query).collect();
        let mut event =
            Event { party: Party::RequestHook(plugin), endpoint: String::new(), fields, body: None };
        event.endpoint = event.value(":endpoint").to_owned();
        event.party = match event.value(":hook") {
            "on-response" => Party::ResponseHook(plugin),
            "on-local-response" => Party::LocalResponseHook(plugin),
            "on-complete" => Party::CompleteHook(plugin),
            _ => Party::RequestHook(plugin),
        };
        let id = event.value("x-id").to_owned();
        let is_held = event.is_response_hook() && !event.value("x-hold").is_empty();
        self.record(event);
        if is_held {
            let mut records = self.0.subscribe();
            records.wait_for(|all| all.get(&id).is_none_or(|record| record.is_released)).await.unwrap();
        }
        Response::builder()
    }
}

fn fields_of(headers: &HeaderMap, prefix: &str) -> Vec<(String, String)> {
    headers
        .iter()
        .map(|(name, value)| (format!("{prefix}{name}"), value.to_str().unwrap().to_owned()))
        .collect()
}

fn parameters(query: &str) -> impl Iterator<Item = (String, String)> {
    url::form_urlencoded::parse(query.as_bytes()).into_owned()
}
