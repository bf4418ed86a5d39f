//! The page on which a user chooses among several logins.

use bytes::Bytes;
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, SET_COOKIE};
use http::{HeaderValue, Response, StatusCode};

use super::response::private;

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Log in</title>
<style>
body { font: 1rem/1.5 system-ui, sans-serif; max-width: 22rem; margin: 15vh auto; padding: 0 1rem }
ul { list-style: none; padding: 0 }
a { display: block; margin: .75rem 0; padding: .75rem 1rem; border: 1px solid; border-radius: .375rem }
</style>
<main>
<h1>Log in</h1>
<ul>
"#;
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// Combines the [redirects](crate::Authentication::Redirect) of several logins, by name, into a 401 that links to each.
pub fn chooser(redirects: &[(String, Response<Bytes>)]) -> Response<Bytes> {
    let (mut page, mut cookies) = (HEAD.to_owned(), Vec::new());
    for (name, redirect) in redirects {
        let url = redirect.headers().get(LOCATION).and_then(|url| url.to_str().ok()).unwrap_or_default();
        page += &format!("<li><a href=\"{}\">Continue with {}</a></li>\n", escape(url), escape(name));
        for cookie in redirect.headers().get_all(SET_COOKIE) {
            if !cookies.contains(cookie) {
                cookies.push(cookie.clone());
            }
        }
    }
    page += "</ul>\n</main>\n";
    let mut response = private(page.into(), cookies);
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;")
}
