//! The cookies of a login: `piko_login_flow*`, and the session in `piko_login.NAME.0` and up.
//!
//! On HTTPS their names start with `__Host-`, so that a sibling host cannot set them.

use std::borrow::Cow;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

use super::request::LoginRequest;

const HOST_PREFIX: &str = "__Host-";
const FLOW: &str = "piko_login_flow";
/// How much of its value goes into the name of a flow's own cookie.
const FLOW_NAME_CHARS: usize = 6;
const TARGET: &str = "piko_login_flow_target";
const SESSION_PREFIX: &str = "piko_login.";
/// Browsers store at most 4096 bytes of name and value (RFC 6265, section 6.1).
const CHUNK_LEN: usize = 3800;
/// Keeps the Cookie header below the 16 KiB that most servers accept.
const MAX_CHUNKS: usize = 4;
/// The longest sealed session.
pub(crate) const MAX_SESSION_LEN: usize = CHUNK_LEN * MAX_CHUNKS;

/// Removes this crate's cookies from the Cookie headers, so that no service sees them. Cheap if there are none.
pub fn strip_cookies(headers: &mut HeaderMap) {
    if !headers.get_all(COOKIE).iter().flat_map(pairs).any(is_login_cookie) {
        return;
    }
    let kept: Vec<&[u8]> =
        headers.get_all(COOKIE).iter().flat_map(pairs).filter(|pair| !is_login_cookie(pair)).collect();
    let kept = kept.join(b"; ".as_slice());
    match HeaderValue::from_bytes(&kept) {
        Ok(value) if !kept.is_empty() => headers.insert(COOKIE, value),
        _ => headers.remove(COOKIE),
    };
}

/// Updates the Cookie headers as a browser would for a `Set-Cookie` of this crate. Ignores any other.
pub fn apply_cookie(headers: &mut HeaderMap, set_cookie: &HeaderValue) {
    let Some(new) = pairs(set_cookie).next().filter(|pair| is_login_cookie(pair)) else { return };
    let name = new.split_inclusive(|byte| *byte == b'=').next().unwrap_or(new);
    let others = headers.get_all(COOKIE).iter().flat_map(pairs).filter(|pair| !pair.starts_with(name));
    let joined = others.chain([new]).collect::<Vec<_>>().join(b"; ".as_slice());
    if let Ok(value) = HeaderValue::from_bytes(&joined) {
        headers.insert(COOKIE, value);
    }
}

/// Bytes rather than text, because a service's own cookies need not be UTF-8.
fn pairs(header: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    let bytes = header.as_bytes();
    let mut start = 0;
    let ends = memchr::memchr_iter(b';', bytes).chain([bytes.len()]);
    ends.filter_map(move |end| {
        let pair = bytes[start..end].trim_ascii();
        start = end + 1;
        (!pair.is_empty()).then_some(pair)
    })
}

/// Whether a `NAME=VALUE` pair, or the value of `Set-Cookie`, is one of this crate's cookies.
pub fn is_login_cookie(pair: &[u8]) -> bool {
    let name = pair.strip_prefix(HOST_PREFIX.as_bytes()).unwrap_or(pair);
    name.starts_with(SESSION_PREFIX.as_bytes()) || name.starts_with(FLOW.as_bytes())
}

/// The cookies of one request, and the Set-Cookie values that change them.
#[derive(Clone, Copy)]
pub(crate) struct Cookies<'a> {
    headers: &'a HeaderMap,
    is_secure: bool,
}

impl<'a> Cookies<'a> {
    pub(crate) fn of(request: LoginRequest<'a>) -> Cookies<'a> {
        Cookies { headers: request.headers, is_secure: request.is_secure }
    }

    /// The random values that tie flows to this browser.
    pub(crate) fn flows(self) -> impl Iterator<Item = &'a str> {
        self.all().filter_map(|pair| {
            let (name, value) =
                std::str::from_utf8(pair.strip_prefix(FLOW.as_bytes())?).ok()?.split_once('=')?;
            (name.is_empty() || name.starts_with('.')).then_some(value)
        })
    }

    /// Tabs that open together each make up a value and overwrite the shared cookie, so a new value also gets a cookie of
    /// its own.
    pub(crate) fn set_flow(self, value: &str, max_age: u64) -> Vec<HeaderValue> {
        let own = format!("{FLOW}.{}", value.get(..FLOW_NAME_CHARS).unwrap_or_default());
        let is_new = self.flows().all(|known| known != value);
        let own = if is_new { self.set(&own, value, max_age) } else { None };
        self.set(FLOW, value, max_age).into_iter().chain(own).collect()
    }

    /// A request target that is too long for `state`.
    pub(crate) fn target(self) -> Option<String> {
        self.get(&[TARGET]).map(|target| target.replace('#', ";"))
    }

    /// `#`, which no request target has, stands for the `;` that would end the value.
    pub(crate) fn set_target(self, target: &str, max_age: u64) -> Option<HeaderValue> {
        self.set(TARGET, &target.replace(';', "#"), max_age)
    }

    /// The sealed session. The first chunk starts with the number of chunks, so leftovers of a longer one do no harm.
    pub(crate) fn session(self, login: &str) -> Option<Cow<'a, str>> {
        let (count, first) = self.get(&[SESSION_PREFIX, login, ".0"])?.split_once('.')?;
        let count = count.parse::<usize>().ok().filter(|count| *count <= MAX_CHUNKS)?;
        let mut sealed = Cow::Borrowed(first);
        for index in 1..count {
            sealed.to_mut().push_str(self.get(&[&chunk_name(login, index)])?);
        }
        (sealed.len() <= MAX_SESSION_LEN).then_some(sealed)
    }

    /// Replaces the session. An empty `sealed` deletes it.
    pub(crate) fn set_session(self, login: &str, sealed: &str, max_age: u64) -> Vec<HeaderValue> {
        let count = sealed.len().div_ceil(CHUNK_LEN);
        let mut chunks = sealed.as_bytes().chunks(CHUNK_LEN).map(String::from_utf8_lossy);
        let mut cookies = Vec::new();
        for index in 0..MAX_CHUNKS {
            let name = chunk_name(login, index);
            cookies.extend(match chunks.next() {
                Some(chunk) if index == 0 => self.set(&name, &format!("{count}.{chunk}"), max_age),
                Some(chunk) => self.set(&name, &chunk, max_age),
                None => self.get(&[&name]).and_then(|_| self.set(&name, "", 0)),
            });
        }
        cookies
    }

    /// The `NAME=VALUE` pairs, without the prefix that they must have on HTTPS.
    fn all(self) -> impl Iterator<Item = &'a [u8]> {
        let prefix = if self.is_secure { HOST_PREFIX } else { "" };
        let all = self.headers.get_all(COOKIE).into_iter().flat_map(pairs);
        all.filter_map(move |pair| pair.strip_prefix(prefix.as_bytes()))
    }

    /// The value of the cookie whose name is the concatenation of `name`.
    fn get(self, name: &[&str]) -> Option<&'a str> {
        self.all().find_map(|mut rest| {
            for part in name {
                rest = rest.strip_prefix(part.as_bytes())?;
            }
            std::str::from_utf8(rest.strip_prefix(b"=")?).ok()
        })
    }

    fn set(self, name: &str, value: &str, max_age: u64) -> Option<HeaderValue> {
        let (prefix, secure) = if self.is_secure { (HOST_PREFIX, "; Secure") } else { ("", "") };
        let cookie =
            format!("{prefix}{name}={value}; Path=/; Max-Age={max_age}; HttpOnly; SameSite=Lax{secure}");
        let mut cookie = HeaderValue::from_bytes(cookie.as_bytes()).ok()?;
        cookie.set_sensitive(true);
        Some(cookie)
    }
}

fn chunk_name(login: &str, index: usize) -> String {
    format!("{SESSION_PREFIX}{login}.{index}")
}
