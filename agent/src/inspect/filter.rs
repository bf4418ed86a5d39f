//! Filters for the list of exchanges, parsed from a query string.

use std::time::Duration;

use http::HeaderMap;

use super::view;
use crate::recording::exchange::{CapturedExchange, Recording};
use crate::recording::redact::Secrets;

/// Conditions that an exchange must all meet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    method: Option<String>,
    endpoint: Option<String>,
    /// A substring of the path.
    path: Option<String>,
    status: Option<Statuses>,
    slower_than: Option<Duration>,
    /// A text to search for in the endpoint, host, path, redacted headers and bodies.
    text: Option<String>,
    pub(super) limit: Option<usize>,
}

#[derive(Debug, PartialEq, Eq)]
enum Statuses {
    One(u16),
    /// A class of statuses, such as `2xx` for those from 200 to 299.
    Class(u16),
    /// `error`: the service did not respond, or a gRPC call failed.
    Error,
}

impl Filter {
    /// Parses a query such as `method=GET&status=5xx`. The error is a message for the user.
    pub(super) fn parse(query: &str) -> Result<Filter, String> {
        let mut filter = Filter::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let number = || value.parse().map_err(|_| format!("{name}: {value:?} is not a number"));
            let word = (!value.is_empty()).then(|| value.to_string());
            match &*name {
                "method" => filter.method = word.map(|method| method.to_ascii_uppercase()),
                "endpoint" => filter.endpoint = word,
                "path" => filter.path = word,
                "text" => filter.text = word.map(|text| text.to_lowercase()),
                "status" => filter.status = word.map(|status| statuses(&status)).transpose()?,
                "min_ms" if word.is_some() => filter.slower_than = Some(Duration::from_millis(number()?)),
                "limit" if word.is_some() => {
                    filter.limit = Some(usize::try_from(number()?).unwrap_or(usize::MAX));
                }
                "min_ms" | "limit" => {}
                _ => {
                    let known = "method, endpoint, path, status, min_ms, text, limit";
                    return Err(format!("unknown filter {name:?}; expected one of: {known}"));
                }
            }
        }
        Ok(filter)
    }

    pub(super) fn matches(&self, exchange: &CapturedExchange, secrets: &Secrets) -> bool {
        let path = || secrets.path(&exchange.request_head.path);
        let is = |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|wanted| wanted == found);
        let status = exchange.status().map(|status| status.as_u16());
        is(&self.method, exchange.request_head.method.as_str())
            && is(&self.endpoint, &exchange.endpoint)
            && self.path.as_ref().is_none_or(|part| path().contains(part.as_str()))
            && self.status.as_ref().is_none_or(|statuses| match statuses {
                Statuses::One(one) => status == Some(*one),
                Statuses::Class(class) => status.is_some_and(|status| status / 100 == *class),
                Statuses::Error => exchange.has_failed(),
            })
            && self.slower_than.is_none_or(|min| exchange.duration().is_some_and(|duration| duration >= min))
            && self.text.as_ref().is_none_or(|text| mentions(exchange, secrets, text))
    }
}

fn statuses(text: &str) -> Result<Statuses, String> {
    let error = || format!("status: {text:?} is invalid; expected a value like 404, 5xx or error");
    match text.as_bytes() {
        b"error" => Ok(Statuses::Error),
        [class @ b'1'..=b'5', b'x', b'x'] => Ok(Statuses::Class(u16::from(class - b'0'))),
        _ => text.parse().map(Statuses::One).map_err(|_| error()),
    }
}

/// Whether the exchange contains `text`. Only redacted values are searched, so that a search cannot reveal a secret.
fn mentions(exchange: &CapturedExchange, secrets: &Secrets, text: &str) -> bool {
    let found = |haystack: &str| haystack.to_lowercase().contains(text);
    let response_head =
        exchange.response_head.get().map(|response_head| (&response_head.headers, &exchange.down));
    let messages = [Some((&exchange.request_head.headers, &exchange.up)), response_head];
    found(&secrets.path(&exchange.request_head.path))
        || found(&exchange.request_head.host)
        || found(&exchange.endpoint)
        || messages.into_iter().flatten().any(|(headers, body)| {
            secrets.headers(headers).iter().any(|(name, value)| found(name) || found(value))
                || found(&in_body(exchange, headers, body))
        })
}

fn in_body(exchange: &CapturedExchange, headers: &HeaderMap, body: &Recording) -> String {
    // Copy the body, so that the lock is not held during the search.
    let kept = body.kept.lock().clone();
    String::from_utf8_lossy(&view::open(exchange, headers, &kept).unwrap_or(kept)).into_owned()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use http::{HeaderMap, Method, StatusCode};
    use piko_service::client::body::BodyTap as _;
    use piko_service::relay::Direction;

    use super::*;
    use crate::config::InspectConfig;
    use crate::recording::capture::RecordedRequest;
    use crate::recording::exchange::RequestHead;
    use crate::recording::ring::Ring;

    #[test]
    fn every_condition_is_applied() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let mut headers = HeaderMap::new();
        headers.insert("authorization", "Bearer hidden".parse().unwrap());
        headers.insert("user-agent", "Curl/8".parse().unwrap());
        let path = "/orders?id=7&token=hidden".parse().unwrap();
        let request_head =
            RequestHead { method: Method::POST, path, host: "shop".into(), headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "web", request_head, None).unwrap();
        recorded.tap(Direction::Up).on_data(b"{\"Name\": 1}");
        recorded.response_head(StatusCode::NOT_FOUND, &HeaderMap::new());
        let matches =
            |query: &str| Filter::parse(query).unwrap().matches(&ring.one(1).unwrap(), &ring.secrets);
        assert!(!matches("min_ms=0"), "the exchange is still in flight");
        drop(recorded);
        for good in [
            "",
            "method=post&status=4xx&status=404&endpoint=web&path=orders%3Fid",
            "min_ms=0",
            "text=curl",
            "text=NAME",
            "method=&status=&min_ms=",
        ] {
            assert!(matches(good), "{good}");
        }
        for bad in [
            "method=GET",
            "status=405",
            "status=2xx",
            "status=error",
            "endpoint=db",
            "min_ms=600000",
            "text=hidden",
        ] {
            assert!(!matches(bad), "{bad}");
        }
    }

    /// A failed gRPC call has HTTP status 200.
    #[test]
    fn a_grpc_call_that_failed_is_found_among_errors() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        for status in ["0", "5"] {
            let path = "/pkg.Service/Get".parse().unwrap();
            let host = "shop".into();
            let headers = HeaderMap::new();
            let request_head = RequestHead { method: Method::POST, path, host, headers, upgrade: None };
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), status.parse().unwrap())]);
            RecordedRequest::begin(&ring, "web", request_head, None)
                .unwrap()
                .response_head(StatusCode::OK, &trailers);
        }
        let errors = Filter::parse("status=error").unwrap();
        let found = [1, 2].map(|id| errors.matches(&ring.one(id).unwrap(), &ring.secrets));
        assert_eq!(found, [false, true]);
    }

    #[test]
    fn invalid_filters_are_reported() {
        let error = |query: &str| Filter::parse(query).unwrap_err();
        assert!(error("stauts=404").contains("expected one of: method, endpoint"));
        assert!(error("status=bad").contains("404, 5xx or error"));
        assert!(error("min_ms=soon").contains("not a number"));
    }
}
