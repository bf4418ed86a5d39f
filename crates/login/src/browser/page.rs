//! A small HTML page with a list of links.

use bytes::Bytes;
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderValue, Response};

use super::response::private;

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<style>
body { font: 1rem/1.5 system-ui, sans-serif; max-width: 22rem; margin: 15vh auto; padding: 0 1rem }
ul { list-style: none; padding: 0 }
a { display: block; margin: .75rem 0; padding: .75rem 1rem; border: 1px solid; border-radius: .375rem }
</style>
"#;
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// Each link is a label and a URL.
pub(crate) fn page<'a>(
    title: &'static str,
    links: impl IntoIterator<Item = (String, &'a str)>,
    cookies: Vec<HeaderValue>,
) -> Response<Bytes> {
    let item = |(label, url): (String, &str)| {
        format!("<li><a href=\"{}\">{}</a></li>\n", escape(url), escape(&label))
    };
    let items: String = links.into_iter().map(item).collect();
    let html =
        format!("{HEAD}<title>{title}</title>\n<main>\n<h1>{title}</h1>\n<ul>\n{items}</ul>\n</main>\n");
    let mut response = private(html.into(), cookies);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;")
}
