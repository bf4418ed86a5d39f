//! Header names with an underscore. CGI, WSGI and PHP map `X_Tenant` and `X-Tenant` to one name, so a client could spoof a
//! header that a plugin or this node sets.

use std::time::{Duration, Instant};

use http::HeaderName;
use parking_lot::Mutex;
use tracing::warn;

use crate::config::UnderscoreHeaders;

/// Object metadata of S3, Cloud Storage and Azure, whose names are the user's.
const METADATA: [&str; 3] = ["x-amz-meta-", "x-goog-meta-", "x-ms-meta-"];
/// Clients choose the names, so only this many are logged per [`LOG_INTERVAL`], each once.
const MAX_LOGGED: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static LOGGED: Mutex<Vec<(HeaderName, Instant)>> = Mutex::new(Vec::new());

pub(super) fn is_refused(name: &HeaderName, policy: UnderscoreHeaders) -> bool {
    let name = name.as_str();
    policy != UnderscoreHeaders::Pass
        && name.contains('_')
        && (policy == UnderscoreHeaders::Reject || !METADATA.iter().any(|prefix| name.starts_with(prefix)))
}

pub(super) fn log_drop(name: &HeaderName) {
    let (mut logged, now) = (LOGGED.lock(), Instant::now());
    logged.retain(|(_, at)| now - *at < LOG_INTERVAL);
    if logged.len() < MAX_LOGGED && logged.iter().all(|(other, _)| other != name) {
        logged.push((name.clone(), now));
        warn!(
            header = format!("{:.100}", name.as_str()),
            "dropped a request header with an underscore; to allow it, set proxy.http.underscore_headers: pass"
        );
    }
}
