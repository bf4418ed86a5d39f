//! A provider's rate limits, and the pauses that it requests.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use piko_net::http_client::retry_after;
use tokio::time::Instant;

use crate::seal::now;

/// What GitHub asks for if no header has a time.
const DEFAULT_PAUSE: Duration = Duration::from_secs(60);
/// GitHub's longest window. A wrong header must not lock a user out for longer.
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// Bounds memory, since anyone can have an account at a public provider.
const MAX_USERS: usize = 16_384;

/// The end of each pause, by subject. GitHub's quotas are per user, and one who exhausts theirs must not block the others.
#[derive(Default)]
pub(super) struct Pauses(Mutex<HashMap<String, Instant>>);

impl Pauses {
    pub(super) fn remaining(&self, subject: &str) -> Option<Duration> {
        self.0.lock().get(subject)?.checked_duration_since(Instant::now())
    }

    pub(super) fn start(&self, subject: &str, pause: Duration) {
        let mut ends = self.0.lock();
        let now = Instant::now();
        ends.retain(|_, end| *end > now);
        if ends.len() < MAX_USERS {
            let end = ends.entry(subject.to_owned()).or_insert(now);
            *end = (now + pause).max(*end);
        }
    }
}

/// The pause that a response requests. Only the message marks some of GitHub's secondary rate limits.
pub(super) fn requested_pause(response: &Response<Bytes>) -> Option<Duration> {
    if !matches!(response.status().as_u16(), 403 | 429 | 503) {
        return None;
    }
    let number = |name: &str| response.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
    let until_reset = (number("x-ratelimit-remaining") == Some(0)).then(|| {
        let seconds = number("x-ratelimit-reset").and_then(|reset| reset.checked_sub(now()));
        seconds.map_or(DEFAULT_PAUSE, Duration::from_secs)
    });
    let message = String::from_utf8_lossy(response.body()).to_ascii_lowercase();
    let is_limited = message.contains("rate limit") || message.contains("abuse detection");
    let pause = retry_after(response.headers()).or(until_reset).or(is_limited.then_some(DEFAULT_PAUSE))?;
    Some(pause.min(MAX_PAUSE))
}
