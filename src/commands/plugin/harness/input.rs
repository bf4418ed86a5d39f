//! Synthetic requests, bodies and times, as written in flags and cases files.

use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use piko_plugin_host::RequestHead;
use serde::Deserialize;
use serde_json::Value;

use super::headers::{Headers, Values};

/// The claims of a verified token.
pub(crate) type Claims = serde_json::Map<String, Value>;

/// A message body: text, or any other value as JSON.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Body(Value);

impl Body {
    pub(crate) fn bytes(&self) -> Bytes {
        match &self.0 {
            Value::Null => Bytes::new(),
            Value::String(text) => Bytes::from(text.clone()),
            json => Bytes::from(json.to_string()),
        }
    }

    /// Compares JSON by value, so that key order and spacing do not matter.
    pub(crate) fn matches(&self, body: &[u8]) -> bool {
        self.bytes()[..] == *body
            || self.is_json() && serde_json::from_slice::<Value>(body).is_ok_and(|json| json == self.0)
    }

    /// Labels a JSON body, unless the headers already have a content type.
    pub(crate) fn label(&self, headers: &mut HeaderMap) {
        if self.is_json() {
            let json = http::HeaderValue::from_static("application/json");
            headers.entry(http::header::CONTENT_TYPE).or_insert(json);
        }
    }

    fn is_json(&self) -> bool {
        self.0.is_object() || self.0.is_array()
    }
}

/// A time in RFC 3339 format or Unix seconds.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Time(pub(crate) SystemTime);

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Time, String> {
        let time = match text.parse::<u64>() {
            Ok(seconds) => UNIX_EPOCH.checked_add(Duration::from_secs(seconds)),
            Err(_) => rfc3339(text),
        };
        time.map(Time)
            .ok_or_else(|| format!("invalid time {text:?}; expected 2030-01-01T00:00:00Z or Unix seconds"))
    }
}

impl TryFrom<String> for Time {
    type Error = String;

    fn try_from(text: String) -> Result<Time, String> {
        text.parse()
    }
}

/// Adds numeric offsets to `humantime`, which parses only UTC.
fn rfc3339(text: &str) -> Option<SystemTime> {
    // RFC 3339, section 5.6, allows a space, and YAML libraries write one.
    let text = &text.replacen(' ', "T", 1);
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }
    let at = text.rfind(['+', '-'])?;
    let local = humantime::parse_rfc3339(&format!("{}Z", &text[..at])).ok()?;
    let (hours, minutes) = text[at + 1..].split_once(':')?;
    let minutes = u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?);
    let offset = Duration::from_secs(minutes * 60);
    if text[at..].starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

/// Builds a request from a local client. `line` is the method and target, such as `GET /a`.
pub(crate) fn head(
    line: &str,
    mut headers: HeaderMap,
    endpoint: Option<&str>,
) -> anyhow::Result<RequestHead> {
    let (method, target) = line.split_once(' ').unwrap_or(("GET", line));
    if !target.starts_with('/') {
        bail!("request {line:?}: expected a method and a path, such as 'GET /a'");
    }
    // As a node does.
    piko_wire::headers::join_cookies(&mut headers);
    let authority =
        headers.get(http::header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    // Derive the client address as a node behind a load balancer would.
    let forwarded_for = headers
        .get("x-forwarded-for")
        .and_then(|value| value.to_str().ok()?.rsplit(',').next()?.trim().parse().ok());
    Ok(RequestHead {
        method: method.parse().with_context(|| format!("request {line:?}: invalid method"))?,
        target: target.into(),
        authority: authority.into(),
        scheme: "http".into(),
        client: forwarded_for.or(Some(std::net::Ipv4Addr::LOCALHOST.into())),
        endpoint: endpoint.map(Into::into),
        headers: Arc::new(headers),
        ..RequestHead::default()
    })
}

/// Qualifies an endpoint with a tenant, unless it names one.
pub(crate) fn qualify(tenant: Option<&str>, endpoint: &str) -> String {
    match tenant {
        Some(tenant) if !endpoint.contains('/') => format!("{tenant}/{endpoint}"),
        _ => endpoint.to_owned(),
    }
}

pub(crate) fn claims_json(claims: &Claims) -> String {
    Value::Object(claims.clone()).to_string()
}

/// Gives a request these claims, and an unsigned token that has them.
pub(crate) fn set_claims(head: &mut RequestHead, claims: &Claims) {
    let json = claims_json(claims);
    let [header, payload] = [r#"{"alg":"none"}"#, &json].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    head.token = Some(format!("{header}.{payload}.").into());
    head.claims = Some(json.into());
}

/// Parses a response status, which defaults to 200.
pub(crate) fn status(code: Option<u16>) -> anyhow::Result<StatusCode> {
    let code = code.unwrap_or(200);
    StatusCode::from_u16(code).with_context(|| format!("status {code}"))
}

/// Parses the headers of a cases file.
pub(crate) fn header_map(fields: &Headers) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, Values(values)) in fields {
        for value in values {
            append(&mut headers, name, value)?;
        }
    }
    Ok(headers)
}

/// Parses the `NAME: VALUE` arguments of a flag.
pub(crate) fn header_lines(flag: &str, lines: &[String]) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for line in lines {
        let (name, value) = line.split_once(':').with_context(|| format!("{flag} {line:?} has no colon"))?;
        append(&mut headers, name, value)?;
    }
    Ok(headers)
}

fn append(headers: &mut HeaderMap, name: &str, value: &str) -> anyhow::Result<()> {
    let invalid = || format!("header {name:?}: {value:?}");
    let name = http::HeaderName::try_from(name.trim()).with_context(invalid)?;
    headers.append(name, http::HeaderValue::from_bytes(value.trim().as_bytes()).with_context(invalid)?);
    Ok(())
}
