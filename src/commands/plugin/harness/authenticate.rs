//! A simulated `any_of`, whose only method is the plugin.

use bytes::Bytes;
use http::header::WWW_AUTHENTICATE;
use http::{HeaderMap, HeaderValue, StatusCode};
use piko_plugin_host::{Authentication, Exchange, LocalResponse, RequestHead};
use piko_wire::header_log::HeaderLog;

use super::input::Claims;
use super::scenario::Verdict;

/// The name of the plugin under test.
pub(crate) const PLUGIN_NAME: &str = "plugin";
/// The number of the simulated policy entry.
const ENTRY: usize = 0;

/// Calls `on-authenticate`, records what it adds to the request, and returns the claims. The error is the client's
/// response to any other result.
pub(super) async fn run(
    exchange: &mut Exchange,
    edits: &mut HeaderLog,
    head: RequestHead,
) -> Result<Claims, Verdict> {
    for name in exchange.reserve_headers(PLUGIN_NAME) {
        edits.reserve(ENTRY, name);
    }
    match exchange.authenticate(PLUGIN_NAME, head).await.map_err(Verdict::Failed)? {
        Authentication::Allowed { claims, edits: own } => {
            edits.record_auth_edits(ENTRY, own);
            edits.record_policies_passed();
            piko_gateway::record_plugin_identity(&claims, edits);
            Ok(claims)
        }
        Authentication::Skipped(challenge) => Err(Verdict::Responded(unauthenticated(challenge))),
        Authentication::Denied(response) => Err(Verdict::Responded(response)),
    }
}

/// A node's response to a request for which no method has found a credential.
fn unauthenticated(challenge: Option<HeaderValue>) -> LocalResponse {
    let mut headers =
        HeaderMap::from_iter([(piko_wire::headers::ERROR, HeaderValue::from_static("unauthenticated"))]);
    if let Some(challenge) = challenge {
        headers.insert(WWW_AUTHENTICATE, challenge);
    }
    LocalResponse {
        status: StatusCode::UNAUTHORIZED,
        headers,
        body: Bytes::from_static(b"authentication required"),
    }
}
