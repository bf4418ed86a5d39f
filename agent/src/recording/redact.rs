//! Redaction of secrets. Exchanges store the original heads for replay, so all output of them must pass through here.

use std::collections::HashMap;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use piko_units::Secret;

/// Suffixes of secret header names, without dashes. Services use their own names, such as `X-Gitlab-Token`. Signatures
/// are not redacted: webhook authors need to see them, and each is valid for only one body.
const SECRET_HEADER_SUFFIXES: [&str; 7] =
    ["authorization", "cookie", "token", "secret", "password", "apikey", "assertion"];
/// Headers that contain URLs, which are redacted like the path.
const URL_HEADERS: [&str; 5] = ["referer", "location", "content-location", "link", "refresh"];
/// Secret query parameters, without dashes and underscores. The whole name must match, so `pageToken` does not.
const SECRET_PARAMETERS: [&str; 14] = [
    "accesstoken",
    "refreshtoken",
    "idtoken",
    "authtoken",
    "token",
    "apikey",
    "clientsecret",
    "secret",
    "password",
    "signature",
    "sig",
    "xamzsignature",
    "xamzsecuritytoken",
    "xgoogsignature",
];

/// The maximum nesting of percent-encoded URLs. A value that is nested deeper is redacted entirely.
const MAX_ENCODED: usize = 4;

/// The redaction policy for headers and query parameters.
pub(crate) struct Secrets {
    /// Configured names, in addition to the built-in ones.
    extra_names: Vec<String>,
    show: bool,
}

impl Secrets {
    pub(crate) fn new(extra_names: &[String], show: bool) -> Secrets {
        Secrets { extra_names: extra_names.iter().map(|name| name.to_ascii_lowercase()).collect(), show }
    }

    /// Whether to redact `name`. `always` tests the name without dashes and underscores against the built-in list.
    fn is_secret(&self, name: &str, always: impl Fn(&str) -> bool) -> bool {
        let name = name.to_ascii_lowercase();
        !self.show && (always(&name.replace(['-', '_'], "")) || self.extra_names.contains(&name))
    }

    /// Returns the redacted headers.
    pub(crate) fn headers(&self, headers: &HeaderMap) -> Vec<(String, String)> {
        headers.iter().map(|(name, value)| (name.to_string(), self.field(name.as_str(), value))).collect()
    }

    /// Returns the redacted value of a header.
    pub(crate) fn field(&self, name: &str, value: &HeaderValue) -> String {
        self.redact(name, &String::from_utf8_lossy(value.as_bytes()))
    }

    /// Returns the redacted value like [`Secrets::field`], but keeps bytes that are not UTF-8.
    pub(crate) fn field_bytes(&self, name: &str, value: &HeaderValue) -> Vec<u8> {
        // Latin-1 maps each byte to one character and back, and redaction only adds ASCII.
        let latin1: String = value.as_bytes().iter().copied().map(char::from).collect();
        self.redact(name, &latin1).chars().filter_map(|c| u8::try_from(c).ok()).collect()
    }

    fn redact(&self, name: &str, value: &str) -> String {
        match self.is_secret(name, |name| SECRET_HEADER_SUFFIXES.iter().any(|end| name.ends_with(end))) {
            true => mask(value),
            false if URL_HEADERS.contains(&name) => self.parameters(value),
            false => value.to_owned(),
        }
    }

    /// Returns the redacted path and query.
    pub(crate) fn path(&self, path: &PathAndQuery) -> String {
        self.parameters(path.as_str())
    }

    /// Redacts parameters in a text that contains URLs, from each secret up to the next `&`.
    fn parameters(&self, text: &str) -> String {
        if self.show {
            return text.to_owned();
        }
        let shown = text.split('&').map(|pair| {
            let whole = || pair.split_once('=').filter(|(_, value)| self.contains_encoded_secret(value));
            let before = self.secret(pair).or_else(|| whole().map(|(name, _)| name));
            before.map_or_else(|| pair.to_owned(), |before| format!("{before}={}", Secret::SHOWN))
        });
        shown.collect::<Vec<_>>().join("&")
    }

    /// Returns the text before the `=` of the first secret parameter, including its name.
    fn secret<'a>(&self, pair: &'a str) -> Option<&'a str> {
        let ends = pair.match_indices('=').map(|(end, _)| &pair[..end]);
        ends.into_iter().find(|before| {
            let name = before.rsplit(['?', '#', ';', ' ', '=']).next().unwrap_or_default();
            self.is_secret(name, |name| SECRET_PARAMETERS.contains(&name))
        })
    }

    /// Whether a value contains an encoded URL with a secret, as in `next=%2Flab%3Ftoken%3D…`.
    fn contains_encoded_secret(&self, value: &str) -> bool {
        let mut text = value.to_owned();
        for _ in 0..MAX_ENCODED {
            let decoded = percent_decode_str(&text).decode_utf8_lossy().into_owned();
            if decoded == text {
                return false;
            }
            if decoded.split('&').any(|pair| self.secret(pair).is_some()) {
                return true;
            }
            text = decoded;
        }
        true
    }
}

/// Masks a value but keeps its authentication scheme, which is not secret and helps with debugging.
fn mask(value: &str) -> String {
    match value.split_once(' ') {
        Some((scheme, _)) if ["basic", "bearer", "digest"].contains(&&*scheme.to_ascii_lowercase()) => {
            format!("{scheme} {}", Secret::SHOWN)
        }
        _ => Secret::SHOWN.to_owned(),
    }
}

/// Returns the original value for a redacted header in an edit: the `nth` with that name.
pub(crate) fn original_header<'a>(headers: &'a HeaderMap, name: &str, nth: usize) -> Option<&'a HeaderValue> {
    headers.get_all(name).into_iter().nth(nth)
}

/// Restores the original values of redacted parameters in an edited path, matched by name and occurrence.
pub(crate) fn restore_path(edited: &str, real: &PathAndQuery) -> String {
    let Some((path, query)) = edited.split_once('?') else { return edited.to_owned() };
    let of = |name: &str, nth: usize| {
        let pairs = real.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        pairs.filter(|(known, _)| *known == name).nth(nth).map(|(_, value)| value)
    };
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let pairs = query.split('&').map(|pair| {
        let Some((name, value)) = pair.split_once('=') else { return pair.to_owned() };
        let count = counts.entry(name).or_default();
        *count += 1;
        match value.contains(Secret::SHOWN) {
            true => format!("{name}={}", of(name, *count - 1).unwrap_or(value)),
            false => pair.to_owned(),
        }
    });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn headers() -> HeaderMap {
        let mut headers = HeaderMap::new();
        let all = [
            ("authorization", "Bearer abc"),
            ("proxy-authorization", "abc"),
            ("cookie", "a=abc"),
            ("set-cookie", "a=abc; Path=/"),
            ("set-cookie", "b=abc"),
            ("x-api-key", "abc"),
            ("x-gitlab-token", "abc"),
            ("x-telegram-bot-api-secret-token", "abc"),
            ("cf-access-jwt-assertion", "abc"),
            ("x-mine", "abc"),
            ("accept", "text/plain"),
        ];
        for (name, value) in all {
            headers.append(name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn headers_are_redacted_unless_disabled() {
        let secrets = Secrets::new(&["X-Mine".into()], false);
        let shown = secrets.headers(&headers());
        assert_eq!(shown.len(), 11);
        assert!(shown.iter().all(|(_, value)| !value.contains("abc")), "{shown:?}");
        assert_eq!(shown[0], ("authorization".into(), "Bearer ********".into()));
        assert_eq!(shown[10].1, "text/plain");
        let open = Secrets::new(&["X-Mine".into()], true).headers(&headers());
        assert_eq!(open.iter().filter(|(_, value)| value.contains("abc")).count(), 10);
    }

    #[test]
    fn parameters_are_redacted_and_restored() {
        let secrets = Secrets::new(&["mine".into()], false);
        let path: PathAndQuery = "/a?b=1&access_token=abc&Mine=abc&token".parse().unwrap();
        let shown = secrets.path(&path);
        assert_eq!(shown, "/a?b=1&access_token=********&Mine=********&token");
        assert_eq!(restore_path(&shown, &path), path.to_string());
        assert_eq!(
            restore_path("/c?access_token=********&d=********", &path),
            "/c?access_token=abc&d=********"
        );
        assert_eq!(secrets.path(&"/a".parse().unwrap()), "/a");
        let signed =
            "/a?pageToken=abc&accessToken=abc&sig=abc&X-Goog-Signature=abc&design=abc".parse().unwrap();
        assert_eq!(
            secrets.path(&signed),
            "/a?pageToken=abc&accessToken=********&sig=********&X-Goog-Signature=********&design=abc"
        );
        let path: PathAndQuery = "/a?token=one&x=1&token=two".parse().unwrap();
        assert_eq!(
            restore_path(&secrets.path(&path), &path),
            path.to_string(),
            "each occurrence keeps its value"
        );
        let path: PathAndQuery = "/login?next=/lab?token=abc&b".parse().unwrap();
        let shown = secrets.path(&path);
        assert_eq!(shown, "/login?next=/lab?token=********&b");
        assert_eq!(restore_path(&shown, &path), path.to_string());
    }

    /// A login redirect carries the original URL in encoded form.
    #[test]
    fn parameters_are_hidden_in_encoded_urls() {
        let secrets = Secrets::new(&[], false);
        let shown = |path: &str| secrets.path(&path.parse().unwrap());
        let path: PathAndQuery = "/login?next=%2Flab%3Fa%3Db%26token%3Dabc&b=%3D".parse().unwrap();
        assert_eq!(secrets.path(&path), "/login?next=********&b=%3D");
        assert_eq!(restore_path(&secrets.path(&path), &path), path.to_string());
        assert_eq!(shown("/a?next=%252Flab%253Ftoken%253Dabc"), "/a?next=********");
        assert_eq!(shown("/a?next=%2Flab%3Fa%3Db"), "/a?next=%2Flab%3Fa%3Db");
        assert_eq!(shown("/a?b=%252525252525"), "/a?b=********");
        assert_eq!(Secrets::new(&[], true).path(&path), path.to_string());
    }

    /// A token in a page's URL also appears in the `Referer` of the page's requests.
    #[test]
    fn parameters_are_hidden_in_headers_that_hold_urls() {
        let secrets = Secrets::new(&[], false);
        let shown = |name: &str, value: &'static str| secrets.field(name, &HeaderValue::from_static(value));
        assert_eq!(shown("referer", "https://a.example/lab?b=1&token=abc"), {
            "https://a.example/lab?b=1&token=********"
        });
        assert_eq!(shown("location", "/a#access_token=a?b=c&d=1"), "/a#access_token=********&d=1");
        assert_eq!(shown("refresh", "0; url=/a?token=abc"), "0; url=/a?token=********");
        let link = "</a?b=1>; rel=next, </a?token=abc>; rel=prev";
        assert_eq!(shown("link", link), "</a?b=1>; rel=next, </a?token=********");
        assert_eq!(shown("content-location", "/a?b=1"), "/a?b=1");
        assert_eq!(Secrets::new(&[], true).field("link", &HeaderValue::from_static(link)), link);
    }
}
