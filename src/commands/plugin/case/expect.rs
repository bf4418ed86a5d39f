//! The expectations of a case, and their comparison with the plugin's behavior.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::ensure;
use http::HeaderMap;
use piko_plugin_host::LocalResponse;
use serde::Deserialize;

use crate::commands::plugin::harness::headers::Values;
use crate::commands::plugin::harness::input::{Body, Claims};
use crate::commands::plugin::harness::mocks::Fetch;
use crate::commands::plugin::harness::scenario::{
    Forwarded, Report, Scenario, Sent, Verdict, apply, error_code,
};

const ERRORS: [&str; 3] = ["plugin_failed", "plugin_backend_failed", "body_too_large"];

/// Expected values by name. `null` means that the name must be absent.
type Fields = BTreeMap<String, Option<Values>>;

/// The expected outcome. Omitted fields are not checked.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Expect {
    /// Status of the plugin's response. Without it, `error` or `allow: false`, the plugin must let the event pass.
    status: Option<u16>,
    /// Headers of the plugin's response or the forwarded request.
    headers: Fields,
    /// Body of the plugin's response.
    body: Option<Body>,
    pub(super) endpoint: Option<String>,
    method: Option<String>,
    path: Option<String>,
    request_body: Option<Body>,
    fallbacks: Option<Vec<String>>,
    upstream: Option<ExpectUpstream>,
    /// Claims with which `on-authenticate` must allow the request. `null` means that the claim must be absent.
    claims: Option<Claims>,
    /// Headers of the response that the client receives, proxied or local.
    response_headers: Fields,
    state: Fields,
    log_fields: Fields,
    fetches: Option<Vec<ExpectFetch>>,
    error: Option<String>,
    allow: Option<bool>,
    reason: Option<String>,
}

/// The expected request of one attempt.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ExpectRequest {
    pub(super) endpoint: Option<String>,
    method: Option<String>,
    path: Option<String>,
    headers: Fields,
    body: Option<Body>,
    pub(super) upstream: Option<ExpectUpstream>,
}

/// The expected arguments of `set-upstream`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExpectUpstream {
    /// `null` means that the plugin must not choose an agent.
    id: Option<String>,
    strict: Option<bool>,
}

/// The expected response after the response hooks.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ExpectResponse {
    status: Option<u16>,
    headers: Fields,
    body: Option<Body>,
    trailers: Fields,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ExpectFetch {
    backend: Option<String>,
    method: Option<String>,
    path: Option<String>,
    headers: Fields,
    body: Option<Body>,
    body_contains: Option<String>,
}

impl Expect {
    pub(super) fn has_status(&self) -> bool {
        self.status.is_some()
    }

    pub(super) fn fetch_count(&self) -> usize {
        self.fetches.as_ref().map_or(0, Vec::len)
    }

    /// A key that checks what neither a client nor a service sees.
    pub(super) fn internal_key(&self) -> Option<&'static str> {
        let keys = [
            ("expect.state", !self.state.is_empty()),
            ("expect.log_fields", !self.log_fields.is_empty()),
            ("expect.fallbacks", self.fallbacks.is_some()),
            ("expect.upstream", self.upstream.is_some()),
            ("expect.claims", self.claims.is_some()),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    /// Rejects expectations that can never be met, or would never be checked.
    pub(super) fn check(&self, scenario: &Scenario, response: Option<&ExpectResponse>) -> anyhow::Result<()> {
        let (is_request, admits, has_response) = match scenario {
            Scenario::Request(request) => {
                (true, request.head.connection.is_some(), !request.responses.is_empty())
            }
            Scenario::Listen(_) => (false, true, false),
            Scenario::Tick | Scenario::Unload => (false, false, false),
        };
        let responds = self.status.is_some();
        let denies = self.allow == Some(false);
        let fails = self.error.is_some();
        ensure!(responds || self.body.is_none(), "expect.body only applies to a response: add expect.status");
        ensure!(
            !responds || !has_response,
            "response only applies to a forwarded request: move expect.status to response.expect.status"
        );
        ensure!(admits || self.allow.is_none(), "expect.allow only applies to listen and connect");
        ensure!(denies || self.reason.is_none(), "expect.reason only applies to a refusal: add allow: false");
        ensure!(
            u8::from(responds) + u8::from(self.allow.is_some()) + u8::from(fails) <= 1,
            "expect may have only one of status, allow and error"
        );
        ensure!(!fails || response.is_none(), "response.expect does not apply with expect.error");
        if let Some(error) = &self.error {
            ensure!(
                ERRORS.contains(&error.as_str()),
                "expect.error {error:?}: expected one of {}",
                ERRORS.join(", ")
            );
        }
        let forwarded = [
            ("endpoint", self.endpoint.is_some()),
            ("method", self.method.is_some()),
            ("path", self.path.is_some()),
            ("request_body", self.request_body.is_some()),
            ("fallbacks", self.fallbacks.is_some()),
            ("upstream", self.upstream.is_some()),
            ("claims", self.claims.is_some()),
            ("headers", !self.headers.is_empty() && !responds),
        ];
        if let Some((key, _)) = forwarded.into_iter().find(|(_, is_set)| *is_set) {
            ensure!(
                !responds,
                "expect has both status and {key}: a plugin either responds to a request or forwards it"
            );
            ensure!(is_request && !denies && !fails, "expect.{key} only applies to a forwarded request");
        }
        ensure!(is_request || !responds, "expect.status only applies to request and connect");
        Ok(())
    }

    /// Returns one line per mismatch.
    pub(super) fn compare(&self, report: &Report, response: Option<&ExpectResponse>) -> Vec<String> {
        let mut out = Mismatches::default();
        // After a retry, the plugin may respond in place of another attempt.
        let late_reply = match (&report.verdict, response) {
            (Verdict::Responded(reply), Some(expected)) if !report.attempts.is_empty() => {
                Some((reply, expected))
            }
            _ => None,
        };
        match late_reply {
            Some((reply, expected)) => expected.compare(reply, &mut out),
            None if let Some(mismatch) = self.compare_verdict(report) => return vec![mismatch],
            None => {}
        }
        let mut response_headers = HeaderMap::new();
        apply(&report.response_edits, &mut response_headers);
        match &report.verdict {
            Verdict::Forwarded(request) => {
                self.compare_forwarded(request, &mut out);
                if let Some(reply) = &request.response {
                    if !request.sees_response {
                        out.0.push("the case has a response, but the plugin exports no on-response".into());
                    } else if let Some(expected) = response {
                        expected.compare(reply, &mut out);
                        out.headers("response trailer", &expected.trailers, &request.response_trailers);
                    }
                    response_headers = reply.headers.clone();
                }
            }
            Verdict::Responded(reply) => {
                out.value("status", self.status, reply.status.as_u16());
                out.body("body", self.body.as_ref(), &reply.body);
                out.headers("header", &self.headers, &reply.headers);
                out.value("reason", self.reason.as_deref(), text(&reply.body).as_str());
                response_headers = reply.headers.clone();
            }
            Verdict::Denied(reason) => out.value("reason", self.reason.as_deref(), reason.as_str()),
            Verdict::Failed(error) => out.value("error", self.error.as_deref(), error_code(*error)),
            Verdict::Allowed | Verdict::Ticked | Verdict::MissingHook(_) => {}
        }
        out.headers("response header", &self.response_headers, &response_headers);
        let state = &report.state;
        out.fields("state", &self.state, |key| {
            state.values.get(key).map(|value| text(value)).into_iter().collect()
        });
        out.fields("log field", &self.log_fields, |key| {
            state.log_fields.get(key).cloned().into_iter().collect()
        });
        if let Some(expected) = &self.fetches {
            out.value("fetches", Some(expected.len()), report.fetches.len());
            for (at, (expected, fetch)) in expected.iter().zip(&report.fetches).enumerate() {
                expected.compare(&format!("fetches[{at}]"), fetch, &mut out);
            }
        }
        out.0
    }

    /// Describes a verdict of the wrong kind, which makes the details irrelevant.
    fn compare_verdict(&self, report: &Report) -> Option<String> {
        let verdict = &report.verdict;
        let denies = self.allow == Some(false);
        let passes = self.status.is_none() && self.error.is_none() && !denies;
        let (matches, got) = match verdict {
            Verdict::Failed(_) => {
                return self
                    .error
                    .is_none()
                    .then(|| format!("the plugin failed; {}", report.failure_cause()));
            }
            Verdict::MissingHook(hook) => return Some(format!("the plugin exports no {hook}")),
            Verdict::Forwarded(_) => (passes, "the request was forwarded".to_owned()),
            Verdict::Allowed => (passes, "the plugin allowed it".to_owned()),
            Verdict::Ticked => (passes, "the hook succeeded".to_owned()),
            Verdict::Denied(reason) => (denies, format!("the plugin denied it: {reason:?}")),
            Verdict::Responded(reply) => {
                let by =
                    if reply.headers.contains_key(piko_wire::headers::ERROR) { "node" } else { "plugin" };
                let got =
                    format!("the {by} responded with {}: {:?}", reply.status.as_u16(), text(&reply.body));
                (self.status.is_some() || denies, got)
            }
        };
        let expected = match (self.status, &self.error) {
            (Some(status), _) => format!("a response with status {status}"),
            (_, Some(error)) => format!("error {error}"),
            _ if denies => "allow: false".to_owned(),
            _ if self.allow.is_some() || matches!(verdict, Verdict::Denied(_)) => "allow: true".to_owned(),
            _ => "the request to be forwarded".to_owned(),
        };
        (!matches).then(|| format!("expected {expected}, but {got}"))
    }

    fn compare_forwarded(&self, request: &Forwarded, out: &mut Mismatches) {
        let sent = &request.sent;
        out.request(self.endpoint.as_deref(), self.method.as_deref(), self.path.as_deref(), sent);
        out.body("request body", self.request_body.as_ref(), &sent.body);
        let fallbacks = self.fallbacks.as_ref().map(|fallbacks| format!("{fallbacks:?}"));
        out.value("fallbacks", fallbacks, format!("{:?}", request.fallbacks()));
        out.headers("header", &self.headers, &sent.headers);
        out.upstream(self.upstream.as_ref(), sent);
        out.claims(self.claims.as_ref(), request.claims.as_ref());
    }
}

impl ExpectRequest {
    /// Returns one line per mismatch in the attempt of this number.
    pub(super) fn compare(&self, attempt: usize, sent: &Sent) -> Vec<String> {
        let mut out = Mismatches::default();
        out.request(self.endpoint.as_deref(), self.method.as_deref(), self.path.as_deref(), sent);
        out.headers("header", &self.headers, &sent.headers);
        out.body("body", self.body.as_ref(), &sent.body);
        out.upstream(self.upstream.as_ref(), sent);
        out.0.into_iter().map(|line| format!("attempt {attempt}: {line}")).collect()
    }
}

impl ExpectResponse {
    fn compare(&self, response: &LocalResponse, out: &mut Mismatches) {
        out.value("response status", self.status, response.status.as_u16());
        out.headers("response header", &self.headers, &response.headers);
        out.body("response body", self.body.as_ref(), &response.body);
    }
}

impl ExpectFetch {
    fn compare(&self, at: &str, fetch: &Fetch, out: &mut Mismatches) {
        out.value(&format!("{at} backend"), self.backend.as_deref(), fetch.backend.as_str());
        out.value(&format!("{at} method"), self.method.as_deref(), fetch.method.as_str());
        out.value(&format!("{at} path"), self.path.as_deref(), fetch.path.as_str());
        out.headers(&format!("{at} header"), &self.headers, &fetch.headers);
        out.body(&format!("{at} body"), self.body.as_ref(), &fetch.body);
        let body = text(&fetch.body);
        if let Some(part) = self.body_contains.as_deref().filter(|part| !body.contains(*part)) {
            out.0.push(format!("{at} body: expected to contain {part:?}, got {body:?}"));
        }
    }
}

/// The differences between a case and the plugin's behavior, one line each.
#[derive(Default)]
struct Mismatches(Vec<String>);

impl Mismatches {
    fn request(&mut self, endpoint: Option<&str>, method: Option<&str>, path: Option<&str>, sent: &Sent) {
        self.value("endpoint", endpoint, sent.endpoint.as_deref().unwrap_or("none"));
        self.value("method", method, sent.method.as_str());
        self.value("path", path, sent.target.as_str());
    }

    fn upstream(&mut self, expected: Option<&ExpectUpstream>, sent: &Sent) {
        let Some(expected) = expected else { return };
        let id = sent.upstream.as_ref().map_or("none", |chosen| &chosen.id);
        self.value("upstream", Some(expected.id.as_deref().unwrap_or("none")), id);
        self.value("strict", expected.strict, sent.upstream.as_ref().is_some_and(|chosen| chosen.is_strict));
    }

    fn claims(&mut self, expected: Option<&Claims>, got: Option<&Claims>) {
        let Some(expected) = expected else { return };
        let Some(got) = got else {
            return self.0.push("claims: on-authenticate was not called; add authenticate: true".into());
        };
        for (name, value) in expected {
            self.value(
                &format!("claim {name}"),
                Some(value),
                got.get(name).unwrap_or(&serde_json::Value::Null),
            );
        }
    }

    fn value<T: PartialEq + Display>(&mut self, what: &str, expected: Option<T>, got: T) {
        if let Some(expected) = expected.filter(|expected| *expected != got) {
            self.0.push(format!("{what}: expected {expected}, got {got}"));
        }
    }

    fn body(&mut self, what: &str, expected: Option<&Body>, got: &[u8]) {
        if let Some(expected) = expected.filter(|expected| !expected.matches(got)) {
            self.0.push(format!("{what}: expected {:?}, got {:?}", text(&expected.bytes()), text(got)));
        }
    }

    fn headers(&mut self, what: &str, expected: &Fields, headers: &HeaderMap) {
        self.fields(what, expected, |name| {
            headers.get_all(name).iter().map(|value| text(value.as_bytes())).collect()
        });
    }

    fn fields(&mut self, what: &str, expected: &Fields, values: impl Fn(&str) -> Vec<String>) {
        let shown = |values: &[String]| match values {
            [] => "none".to_owned(),
            values => format!("{:?}", values.join(", ")),
        };
        for (name, expected) in expected {
            let got = values(name.as_str());
            let expected = expected.as_ref().map_or(&[][..], |Values(values)| values);
            if got != expected {
                let expected = shown(expected);
                let got = shown(&got);
                self.0.push(format!("{what} {name}: expected {expected}, got {got}"));
            }
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
