//! When a certificate is renewed: in the window that its authority suggests (RFC 9773), or else by its lifetime.
//!
//! Every node fetches the windows itself, and derives the same time from them.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use piko_net::http_client::retry_after;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::sleep;
use tracing::debug;

use super::authority::Authority;
use super::record::{Record, now};
use super::store::Store;

const DAY: i64 = 24 * 3600;
/// Seconds between requests for one certificate: the default, and the bounds of `Retry-After`.
const POLL_INTERVAL: i64 = 6 * 3600;
const MIN_POLL_INTERVAL: i64 = 5;
const MAX_POLL_INTERVAL: i64 = DAY;
/// Seconds without requests after the authority was unavailable.
const ERROR_PAUSE: i64 = 60;
/// Spaces the requests for different certificates.
const REQUEST_SPACING: Duration = Duration::from_millis(100);

/// The suggested windows, by name.
#[derive(Default)]
pub(super) struct RenewalInfo(Mutex<HashMap<String, Entry>>);

struct Entry {
    revision: (i64, i64),
    window: Option<Range<i64>>,
    poll_at: i64,
}

impl RenewalInfo {
    pub(super) fn renew_at(&self, record: &Record, renew_before: Duration) -> i64 {
        renew_at(record, renew_before, self.read(record, |entry| entry.window.clone()).flatten())
    }

    fn read<T>(&self, record: &Record, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        self.0.lock().get(&record.name).filter(|entry| entry.revision == record.revision()).map(read)
    }

    /// Fetches the windows that are due.
    pub(super) async fn poll(&self, authority: &Authority, store: &Store, wanted: &BTreeSet<String>) {
        self.0.lock().retain(|name, _| wanted.contains(name));
        let start = now();
        let mut base_url = None;
        let mut paused_until = None;
        for record in wanted.iter().filter_map(|name| store.get(name)) {
            let is_due = self.read(&record, |entry| entry.poll_at <= start).unwrap_or(true);
            if !is_due || record.directory != authority.config.directory || record.version <= start {
                continue;
            }
            let (window, poll_at) = match paused_until {
                Some(until) => (None, until),
                None => fetch(authority, &mut base_url, &record).await.unwrap_or_else(|(error, delay)| {
                    debug!(name = record.name, error, "no renewal information");
                    (None, *paused_until.insert(now() + delay))
                }),
            };
            let window = window.or_else(|| self.read(&record, |entry| entry.window.clone()).flatten());
            self.0.lock().insert(record.name.clone(), Entry { revision: record.revision(), window, poll_at });
        }
    }
}

/// The window of a certificate, and when to request it again. An error affects all certificates, for some seconds.
async fn fetch(
    authority: &Authority,
    base_url: &mut Option<String>,
    record: &Record,
) -> Result<(Option<Range<i64>>, i64), (String, i64)> {
    let unavailable = |error| (error, ERROR_PAUSE);
    if base_url.is_none() {
        *base_url = authority.directory().await.map_err(unavailable)?.renewal_info;
    }
    let base_url =
        base_url.as_ref().ok_or(("the certificate authority offers none".to_owned(), POLL_INTERVAL))?;
    let Some(id) = record.identifier() else { return Ok((None, i64::MAX)) };
    sleep(REQUEST_SPACING).await;
    let response =
        authority.get(&format!("{}/{id}", base_url.trim_end_matches('/'))).await.map_err(unavailable)?;
    let delay =
        retry_after(response.headers()).map(|delay| i64::try_from(delay.as_secs()).unwrap_or(i64::MAX));
    let status = response.status();
    let delay = delay.map(|delay| delay.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return Err((status.to_string(), delay.unwrap_or(ERROR_PAUSE)));
    }
    let window = if status.is_success() { parse_window(response.body()) } else { None };
    Ok((window, now() + delay.unwrap_or(POLL_INTERVAL)))
}

/// An empty window is invalid (RFC 9773, section 4.2).
fn parse_window(body: &[u8]) -> Option<Range<i64>> {
    let info: Value = serde_json::from_slice(body).ok()?;
    let time = |key: &str| OffsetDateTime::parse(info["suggestedWindow"][key].as_str()?, &Rfc3339).ok();
    let start = time("start")?;
    let end = time("end")?;
    (start < end).then(|| start.unix_timestamp()..end.unix_timestamp())
}

fn renew_at(record: &Record, renew_before: Duration, window: Option<Range<i64>>) -> i64 {
    // Authorities backdate certificates.
    let start = record.not_before.max(record.issued);
    let end = record.version;
    let lifetime = end.saturating_sub(start).max(0);
    let jitter = |max: i64| {
        let mut hasher = DefaultHasher::new();
        (&record.name, record.version).hash(&mut hasher);
        hasher.finish().cast_signed().rem_euclid(max.max(1))
    };
    // A margin of about the whole lifetime would cause endless orders.
    let margin = i64::try_from(renew_before.as_secs()).ok().filter(|margin| (1..lifetime).contains(margin));
    let configured = margin.map(|margin| end - margin.min(lifetime - lifetime / 10));
    let suggested = window.map(|window| {
        // So would an authority that wants every certificate replaced at once.
        let earliest = if record.is_early_renewal { start + DAY.min(lifetime / 10) } else { i64::MIN };
        (window.start + jitter(window.end - window.start)).max(earliest).min(end - lifetime / 10)
    });
    configured
        .into_iter()
        .chain(suggested)
        .min()
        .unwrap_or_else(|| end - lifetime / 3 - jitter(lifetime / 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Issued at time 1, and backdated by a minute.
    fn record(lifetime: i64) -> Record {
        Record { not_before: -59, issued: 1, ..Record::account("ca", String::new(), 1 + lifetime) }
    }

    #[test]
    fn renewal_leaves_the_margin_or_a_third_of_the_lifetime() {
        let at = |lifetime, margin| renew_at(&record(lifetime), Duration::from_secs(margin), None) - 1;
        assert_eq!([at(90, 0), at(90, 10), at(90, 89), at(90, 90), at(9, 0)], [60, 80, 9, 60, 6]);
        assert!((59 * DAY..=60 * DAY).contains(&at(90 * DAY, 0)));
    }

    #[test]
    fn the_window_is_followed_within_bounds() {
        let at = |record: &Record, margin: u64, day: i64| {
            renew_at(record, Duration::from_hours(24 * margin), Some(day * DAY..day * DAY + 3600))
                .div_euclid(DAY)
        };
        let first = record(90 * DAY);
        assert_eq!(
            [at(&first, 0, -2), at(&first, 0, 70), at(&first, 0, 200), at(&first, 40, 70)],
            [-2, 70, 81, 50]
        );
        assert_eq!(at(&Record { is_early_renewal: true, ..first }, 0, -2), 1);
    }

    #[test]
    fn windows_may_have_offsets_and_fractions() {
        let parse = |start: &str, end: &str| {
            parse_window(
                serde_json::json!({"suggestedWindow": {"start": start, "end": end}}).to_string().as_bytes(),
            )
        };
        assert_eq!(parse("1970-01-01T01:00:01.5+01:00", "1970-01-01T00:00:09Z"), Some(1..9));
        assert_eq!(parse("1970-01-01T00:00:09Z", "1970-01-01T00:00:09Z"), None);
        assert_eq!(parse("soon", "1970-01-01T00:00:09Z"), None);
    }
}
