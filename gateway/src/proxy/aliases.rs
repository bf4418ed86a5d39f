//! Fields that a service could mistake for a header that this node or a guard sets: other spellings of its name (see
//! [`piko_wire::header_alias`]), and trailers, which some servers merge into the headers.

use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use piko_body::metadata::DIGESTS;
use piko_wire::header_alias::is_same_header;
use piko_wire::headers::{is_set_by_node, remove_if};
use tracing::warn;

use crate::config::UnderscoreHeaders;

/// The prefixes of object metadata in S3, Cloud Storage and Azure, whose names the user chooses.
const METADATA: [&str; 3] = ["x-amz-meta-", "x-goog-meta-", "x-ms-meta-"];
/// Clients choose the names, so only this many are logged per [`LOG_INTERVAL`], each once.
const MAX_LOGGED: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static LOGGED: Mutex<Vec<(HeaderName, Instant)>> = Mutex::new(Vec::new());

/// Whether the policy drops or rejects this header because its name has an underscore.
pub(super) fn is_refused_underscore(name: &HeaderName, policy: UnderscoreHeaders) -> bool {
    let name = name.as_str();
    policy != UnderscoreHeaders::Pass
        && name.contains('_')
        && (policy == UnderscoreHeaders::Reject || !METADATA.iter().any(|prefix| name.starts_with(prefix)))
}

/// Whether this is a spelling such as `x.real.ip`, which even a trusted proxy passes on from its client. Underscores
/// have their own policy.
pub(super) fn imitates_node(name: &HeaderName) -> bool {
    is_set_by_node(name)
        && name.as_str().contains(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_')
}

/// Removes every spelling of the `guarded` headers, except for digests, which a transform may have recomputed.
pub(super) fn remove_trailers(trailers: &mut HeaderMap, guarded: &[HeaderName]) {
    let is_guarded = |name: &HeaderName| {
        guarded.iter().any(|guarded| is_same_header(name, guarded)) && !DIGESTS.contains(name)
    };
    for name in trailers.keys().filter(|name| is_guarded(name)) {
        log_alias(name);
    }
    remove_if(trailers, is_guarded);
}

pub(super) fn log_underscore(name: &HeaderName) {
    log_drop(name, "with an underscore; to allow it, set proxy.http.underscore_headers: pass");
}

pub(super) fn log_alias(name: &HeaderName) {
    log_drop(name, "or trailer that a service could mistake for a guarded header");
}

fn log_drop(name: &HeaderName, reason: &str) {
    let mut logged = LOGGED.lock();
    let now = Instant::now();
    logged.retain(|(_, at)| now - *at < LOG_INTERVAL);
    if logged.len() < MAX_LOGGED && logged.iter().all(|(other, _)| other != name) {
        logged.push((name.clone(), now));
        warn!(header = format!("{:.100}", name.as_str()), "dropped a request header {reason}");
    }
}
