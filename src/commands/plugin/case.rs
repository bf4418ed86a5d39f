//! One case of `piko plugin test`, and its comparison with the plugin's behavior.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use anyhow::Context as _;
use http::{HeaderMap, StatusCode};
use piko_plugin_host::{Chain, Exchange, Outcome, RequestHead, ResponseHead};
use serde::Deserialize;

use super::harness::{head, header_map};

const PLUGIN_FAILED: &str = "the plugin failed; see the log above";

/// A request and its expected outcome.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    name: Option<String>,
    /// Method and target.
    request: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    endpoint: Option<String>,
    /// Claims of the request's verified token.
    claims: Option<serde_json::Map<String, serde_json::Value>>,
    #[serde(default)]
    expect: Expect,
    response: Option<ServiceResponse>,
}

/// The service's response to a forwarded request, which the response hook receives.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServiceResponse {
    /// Defaults to 200.
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    expect: ExpectResponse,
}

/// The expected response after the response hook. Omitted fields are not checked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectResponse {
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
}

/// The expected outcome. Omitted fields are not checked.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expect {
    /// Status of the plugin's response. If omitted, the request must be forwarded.
    status: Option<u16>,
    /// Headers of the response or the forwarded request. `null` means that the header must be absent.
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
    /// Endpoint that the request is forwarded to.
    endpoint: Option<String>,
    /// Body of the response.
    body: Option<String>,
}

impl Case {
    pub(super) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.request)
    }

    pub(super) fn head(&self) -> anyhow::Result<RequestHead> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let claims = self.claims.as_ref().map(serde_json::to_vec).transpose()?.map(Into::into);
        Ok(RequestHead { claims, ..head(&self.request, headers, self.endpoint.as_deref())? })
    }

    /// Rejects expectations that can never be met.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let expect = &self.expect;
        anyhow::ensure!(
            expect.status.is_some() || expect.body.is_none(),
            "expect.body only applies to a response: add expect.status"
        );
        anyhow::ensure!(
            expect.status.is_none() || expect.endpoint.is_none(),
            "expect has both status and endpoint: a plugin either responds to a request or forwards it"
        );
        anyhow::ensure!(
            expect.status.is_none() || self.response.is_none(),
            "response only applies to a forwarded request: move expect.status to response.expect.status"
        );
        self.response.as_ref().map_or(Ok(()), |response| response.head().map(drop))
    }

    /// Runs the case and returns one line per mismatch.
    pub(super) async fn compare(&self, chain: &Arc<Chain>, head: RequestHead) -> Vec<String> {
        let mut mismatches = Mismatches::default();
        let mut headers = HeaderMap::clone(&head.headers);
        let (outcome, mut response_chain) = chain.clone().on_request(head, &mut bytes::Bytes::new()).await;
        match (outcome, self.expect.status) {
            (Outcome::Failed(_), _) => return vec![PLUGIN_FAILED.into()],
            (Outcome::Next { edits, endpoint, .. }, None) => {
                edits.into_iter().for_each(|edit| edit.apply(&mut headers));
                mismatches.value(
                    "endpoint",
                    self.expect.endpoint.as_deref(),
                    endpoint.as_deref().unwrap_or("none"),
                );
                if let Some(response) = &self.response {
                    response.compare(&mut response_chain, endpoint.as_deref(), &mut mismatches).await;
                }
            }
            (Outcome::Next { .. }, Some(expected)) => {
                return vec![format!(
                    "expected a response with status {expected}, but the request was forwarded"
                )];
            }
            (Outcome::Answer(response), expected) => {
                let (status, body) = (response.status.as_u16(), String::from_utf8_lossy(&response.body));
                if expected.is_none() {
                    return vec![format!(
                        "expected the request to be forwarded, but the plugin responded with {status}: {body:?}"
                    )];
                }
                mismatches.value("status", expected, status);
                let expected = self.expect.body.as_ref().map(|body| format!("{body:?}"));
                mismatches.value("body", expected, format!("{body:?}"));
                headers = response.headers;
            }
        }
        mismatches.headers("header", &self.expect.headers, &headers);
        mismatches.0
    }
}

impl ServiceResponse {
    fn head(&self) -> anyhow::Result<ResponseHead> {
        let status = StatusCode::from_u16(self.status.unwrap_or(200)).context("response.status")?;
        let headers = header_map(self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())))?;
        Ok(ResponseHead { status, headers: Arc::new(headers), ..ResponseHead::default() })
    }

    async fn compare(&self, chain: &mut Exchange, endpoint: Option<&str>, mismatches: &mut Mismatches) {
        if !chain.wants_response() {
            return mismatches
                .0
                .push("the case has a response, but the plugin exports no on-response".into());
        }
        // Validated by `Case::check`.
        let Ok(head) = self.head() else { return };
        let head = ResponseHead { endpoint: endpoint.unwrap_or_default().into(), ..head };
        let Ok(response) = chain.on_response(head, &mut bytes::Bytes::new()).await else {
            return mismatches.0.push(PLUGIN_FAILED.into());
        };
        let ResponseHead { status, headers, .. } = response.head;
        mismatches.value("response status", self.expect.status, status.as_u16());
        mismatches.headers("response header", &self.expect.headers, &headers);
    }
}

/// The differences between a case and the plugin's behavior, one line each.
#[derive(Default)]
struct Mismatches(Vec<String>);

impl Mismatches {
    fn value<T: PartialEq + Display>(&mut self, what: &str, expected: Option<T>, got: T) {
        if let Some(expected) = expected.filter(|expected| *expected != got) {
            self.0.push(format!("{what}: expected {expected}, got {got}"));
        }
    }

    fn headers(&mut self, what: &str, expected: &BTreeMap<String, Option<String>>, headers: &HeaderMap) {
        let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let shown = |values: &[String]| match values {
            [] => "none".to_owned(),
            values => format!("{:?}", values.join(", ")),
        };
        for (name, expected) in expected {
            let got: Vec<_> = headers.get_all(name).iter().map(text).collect();
            if got.iter().ne(expected) {
                let (expected, got) = (shown(expected.as_slice()), shown(&got));
                self.0.push(format!("{what} {name}: expected {expected}, got {got}"));
            }
        }
    }
}
