//! What is a secret. An exchange keeps real heads, for a replay; whatever leaves this process of them goes through here.

use std::collections::HashMap;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use piko_units::Secret;

/// How headers end that are secrets, without dashes: every service has names of its own, such as `X-Gitlab-Token`. No
/// signatures: who writes a webhook has to see them, and they are good for one body.
const FIELDS: [&str; 7] = ["authorization", "cookie", "token", "secret", "password", "apikey", "assertion"];
/// Headers that hold URLs: what is hidden of a path is hidden there, too.
const URLS: [&str; 5] = ["referer", "location", "content-location", "link", "refresh"];
/// Parameters of a URL that are secrets, without dashes and underscores. Whole names: `pageToken` is none.
const PARAMETERS: [&str; 14] = [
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

/// How often a URL can be encoded within others. What is encoded more often is hidden unread.
const MAX_ENCODED: usize = 4;

/// Which headers and parameters are secrets, and whether they are hidden.
pub(super) struct Secrets {
    /// Beside those above.
    more: Vec<String>,
    show: bool,
}

impl Secrets {
    pub(super) fn new(more: &[String], show: bool) -> Secrets {
        Secrets { more: more.iter().map(|name| name.to_ascii_lowercase()).collect(), show }
    }

    /// `always`: is a name without dashes a secret everywhere?
    fn hides(&self, name: &str, always: impl Fn(&str) -> bool) -> bool {
        let name = name.to_ascii_lowercase();
        !self.show && (always(&name.replace(['-', '_'], "")) || self.more.contains(&name))
    }

    /// A head's fields as they may be shown.
    pub(super) fn fields(&self, fields: &HeaderMap) -> Vec<(String, String)> {
        fields.iter().map(|(name, value)| (name.to_string(), self.field(name.as_str(), value))).collect()
    }

    /// The value of a field as it may be shown.
    pub(super) fn field(&self, name: &str, value: &HeaderValue) -> String {
        self.redact(name, &String::from_utf8_lossy(value.as_bytes()))
    }

    /// Like [`Secrets::field`], but keeps bytes that are not UTF-8.
    pub(super) fn field_bytes(&self, name: &str, value: &HeaderValue) -> Vec<u8> {
        // Latin-1 maps each byte to one character and back, and redaction only adds ASCII.
        let latin1: String = value.as_bytes().iter().copied().map(char::from).collect();
        self.redact(name, &latin1).chars().filter_map(|c| u8::try_from(c).ok()).collect()
    }

    fn redact(&self, name: &str, value: &str) -> String {
        match self.hides(name, |name| FIELDS.iter().any(|end| name.ends_with(end))) {
            true => hidden(value),
            false if URLS.contains(&name) => self.parameters(value),
            false => value.to_owned(),
        }
    }

    /// A path as it may be shown.
    pub(super) fn path(&self, path: &PathAndQuery) -> String {
        self.parameters(path.as_str())
    }

    /// A text with URLs in it. Whatever follows a secret up to the next `&` is hidden with it.
    fn parameters(&self, text: &str) -> String {
        if self.show {
            return text.to_owned();
        }
        let shown = text.split('&').map(|pair| {
            let whole = || pair.split_once('=').filter(|(_, value)| self.hides_within(value));
            let before = self.secret(pair).or_else(|| whole().map(|(name, _)| name));
            before.map_or_else(|| pair.to_owned(), |before| format!("{before}={}", Secret::SHOWN))
        });
        shown.collect::<Vec<_>>().join("&")
    }

    /// What is before the `=` of the first secret, its name included.
    fn secret<'a>(&self, pair: &'a str) -> Option<&'a str> {
        let ends = pair.match_indices('=').map(|(end, _)| &pair[..end]);
        ends.into_iter().find(|before| {
            let name = before.rsplit(['?', '#', ';', ' ', '=']).next().unwrap_or_default();
            self.hides(name, |name| PARAMETERS.contains(&name))
        })
    }

    /// Does a value hold an encoded URL with a secret, as in `next=%2Flab%3Ftoken%3D…`?
    fn hides_within(&self, value: &str) -> bool {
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

/// The scheme of credentials is none of the secret, and says what was tried.
fn hidden(value: &str) -> String {
    match value.split_once(' ') {
        Some((scheme, _)) if ["basic", "bearer", "digest"].contains(&&*scheme.to_ascii_lowercase()) => {
            format!("{scheme} {}", Secret::SHOWN)
        }
        _ => Secret::SHOWN.to_owned(),
    }
}

/// The real value of a field that was edited where it is hidden: the `nth` of its name.
pub(super) fn real_field<'a>(fields: &'a HeaderMap, name: &str, nth: usize) -> Option<&'a HeaderValue> {
    fields.get_all(name).into_iter().nth(nth)
}

/// A path that was edited, with the real values of parameters that are hidden in it: each the `nth` of its name, too.
pub(super) fn real_path(edited: &str, real: &PathAndQuery) -> String {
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

    fn fields() -> HeaderMap {
        let mut fields = HeaderMap::new();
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
            fields.append(name, value.parse().unwrap());
        }
        fields
    }

    #[test]
    fn secrets_are_hidden_by_name_and_shown_where_asked() {
        let secrets = Secrets::new(&["X-Mine".into()], false);
        let shown = secrets.fields(&fields());
        assert_eq!(shown.len(), 11);
        assert!(shown.iter().all(|(_, value)| !value.contains("abc")), "{shown:?}");
        assert_eq!(shown[0], ("authorization".into(), "Bearer ********".into()));
        assert_eq!(shown[10].1, "text/plain");
        let open = Secrets::new(&["X-Mine".into()], true).fields(&fields());
        assert_eq!(open.iter().filter(|(_, value)| value.contains("abc")).count(), 10);
    }

    #[test]
    fn parameters_are_hidden_and_found_again() {
        let secrets = Secrets::new(&["mine".into()], false);
        let path: PathAndQuery = "/a?b=1&access_token=abc&Mine=abc&token".parse().unwrap();
        let shown = secrets.path(&path);
        assert_eq!(shown, "/a?b=1&access_token=********&Mine=********&token");
        assert_eq!(real_path(&shown, &path), path.to_string());
        assert_eq!(real_path("/c?access_token=********&d=********", &path), "/c?access_token=abc&d=********");
        assert_eq!(secrets.path(&"/a".parse().unwrap()), "/a");
        let signed =
            "/a?pageToken=abc&accessToken=abc&sig=abc&X-Goog-Signature=abc&design=abc".parse().unwrap();
        assert_eq!(
            secrets.path(&signed),
            "/a?pageToken=abc&accessToken=********&sig=********&X-Goog-Signature=********&design=abc"
        );
        let path: PathAndQuery = "/a?token=one&x=1&token=two".parse().unwrap();
        assert_eq!(real_path(&secrets.path(&path), &path), path.to_string(), "each has its own");
        let path: PathAndQuery = "/login?next=/lab?token=abc&b".parse().unwrap();
        let shown = secrets.path(&path);
        assert_eq!(shown, "/login?next=/lab?token=********&b");
        assert_eq!(real_path(&shown, &path), path.to_string());
    }

    /// A page that asks for a login hands on where the client was, encoded.
    #[test]
    fn parameters_are_hidden_in_encoded_urls() {
        let secrets = Secrets::new(&[], false);
        let shown = |path: &str| secrets.path(&path.parse().unwrap());
        let path: PathAndQuery = "/login?next=%2Flab%3Fa%3Db%26token%3Dabc&b=%3D".parse().unwrap();
        assert_eq!(secrets.path(&path), "/login?next=********&b=%3D");
        assert_eq!(real_path(&secrets.path(&path), &path), path.to_string());
        assert_eq!(shown("/a?next=%252Flab%253Ftoken%253Dabc"), "/a?next=********");
        assert_eq!(shown("/a?next=%2Flab%3Fa%3Db"), "/a?next=%2Flab%3Fa%3Db");
        assert_eq!(shown("/a?b=%252525252525"), "/a?b=********");
        assert_eq!(Secrets::new(&[], true).path(&path), path.to_string());
    }

    /// `/lab?token=…` was hidden, and what the page asked for next had it in `Referer`.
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
