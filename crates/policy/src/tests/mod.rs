//! Tests of whole evaluations, against a cluster that has no agents but an auth service.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod bodies;
mod guards;
mod protocols;
mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use parking_lot::Mutex;
use piko_auth::{AuthConfig, KeyScope};
use piko_cluster::Names;
use piko_wire::header_log::{HeaderLog, Recipient};
use piko_wire::{EndpointKey, Protocol};
use pingora_http::RequestHeader;
use serde_json::{Map, Value};

use crate::config::{AuthProviders, validate};
use crate::*;

/// Policies, with `proxy.auth` unset and the tenant `acme` on keys of its own.
struct Fixture {
    set: PolicySet,
    cluster: Cluster,
}

/// Its auth service allows paths below `/open`, and replaces `Authorization`.
#[derive(Default)]
struct Cluster {
    names: Names,
    /// The method, URI and `Authorization` header of each auth request.
    auth_requests: Mutex<Vec<String>>,
}

impl CustomDomains for Cluster {
    fn endpoint(&self, _: &str) -> Option<&EndpointKey> {
        None
    }

    fn tls_endpoint(&self, _: &str) -> Option<&EndpointKey> {
        None
    }
}

impl Endpoints for Cluster {
    fn names(&self) -> &Names {
        &self.names
    }

    fn liveness(&self, _: &EndpointKey) -> Liveness {
        Liveness::Absent
    }

    fn send<'a>(
        &'a self,
        _: &EndpointKey,
        request: Request<Bytes>,
        _: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
        let text = |name| request.headers().get(name).map_or("-", |value| value.to_str().unwrap());
        self.auth_requests
            .lock()
            .push(["x-forwarded-method", "x-forwarded-uri", "authorization"].map(text).join(" "));
        let status = if text("x-forwarded-uri").starts_with("/open") { 200 } else { 403 };
        let response =
            Response::builder().status(status).header("authorization", "service").body(Bytes::new());
        std::future::ready(Ok(response.unwrap())).boxed()
    }
}

/// A live request, between evaluations.
struct Live {
    head: RequestHeader,
    state: PolicyState,
    edits: HeaderLog,
}

impl Fixture {
    fn new(endpoints: &str) -> Fixture {
        let endpoints = serde_yaml::from_str(&format!("{{{endpoints}}}")).unwrap();
        validate(
            &endpoints,
            &AuthProviders { logins: &Default::default(), has_token_keys: true, has_tls: false },
            false,
        )
        .unwrap();
        let own: AuthConfig = serde_yaml::from_str("hmac_secret_key: secret").unwrap();
        let settings = Settings {
            anonymous_forward: true,
            endpoints: &endpoints,
            dynamic: &[],
            required: &[],
            known_tenants: None,
            logins: &BTreeMap::new(),
            domains: Domains::default(),
            hosts: Arc::new(Cluster::default()),
            keys: KeyScope::new(&AuthConfig::default(), [("acme".parse().unwrap(), &own)]),
        };
        Fixture { set: PolicyLoader::detached().load(settings, None).unwrap(), cluster: Cluster::default() }
    }

    /// Simulates `METHOD ENDPOINT PATH` from 192.0.2.1, with a token if there are `claims`. Returns the endpoint and
    /// path that it is forwarded with, or the status with its error code or location.
    fn decide_as(&self, request: &str, headers: &[(&str, &str)], claims: Option<Value>) -> String {
        let [method, endpoint, path] = request.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{request}")
        };
        let request = SimulatedRequest {
            method: Some(method.into()),
            path: Some(path.into()),
            client_ip: "192.0.2.1".parse().ok(),
            headers: headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            via: claims.is_some().then(|| "token".into()),
            claims: claims.map_or_else(Map::new, |claims| claims.as_object().unwrap().clone()),
            ..SimulatedRequest::default()
        };
        let simulation = Simulation { set: &self.set, hosts: &self.cluster, endpoints: &self.cluster };
        let verdict = simulation.run(Some(endpoint), &request).unwrap().verdict;
        let detail = verdict.code.or(verdict.headers.get("location").map(String::as_str));
        match verdict.status {
            Some(status) => format!("{status} {}", detail.unwrap_or_default()).trim_end().to_owned(),
            None => format!("{} {}", verdict.endpoint.unwrap(), verdict.path.unwrap()),
        }
    }

    fn decide(&self, request: &str) -> String {
        self.decide_as(request, &[], None)
    }

    /// Evaluates a live request: from the client, or after a plugin if it has been evaluated before.
    async fn evaluate(&self, live: &mut Live, endpoint: &str) -> Result<(), u16> {
        let token = Token { admitted: piko_auth::AdmittedRequest::anonymous(None), status: Ok(()) };
        let destination = ResolvedEndpoint::exact(endpoint.parse().unwrap());
        let is_new = live.state.checked.is_none();
        let mut request = PolicyRequest {
            head: &mut live.head,
            host: "app.example.com",
            is_secure: true,
            client: &crate::ClientAddress::new("192.0.2.1".parse().ok()),
            protocol: Protocol::Http,
            certificates: &[],
            body_length: None,
            token: &token,
            endpoints: &self.cluster,
        };
        let mut evaluation = Evaluation::new(&self.set, &mut request, &mut live.state, &mut live.edits);
        let result = match is_new {
            true => evaluation.start(Some(destination)).await.map(drop),
            false => evaluation.resume(destination).await.map(drop),
        };
        result.map_err(|stop| match stop {
            Stop::Fail(failure) => failure.reply().status.as_u16(),
            Stop::Respond(response) => response.status().as_u16(),
        })
    }
}

impl Live {
    fn get(path: &str, headers: &[(&'static str, &str)]) -> Live {
        let mut head = RequestHeader::build_no_case("GET", path.as_bytes(), None).unwrap();
        for (name, value) in headers {
            head.insert_header(*name, *value).unwrap();
        }
        Live { head, state: PolicyState::default(), edits: HeaderLog::default() }
    }

    /// A header of the upstream request.
    fn forwarded(&self, name: &str) -> Option<String> {
        let mut headers = self.edits.view(self.head.headers.clone(), Recipient::Service);
        self.edits.apply_policy_edits(&mut headers);
        headers.get(name).map(|value| value.to_str().unwrap().to_owned())
    }
}
