//! Expiring links for browsers: a JWT in the URL, which is exchanged for a cookie.
//!
//! Start at `on_authenticate`. It finds a token in the URL with `target` or in the request's cookies with `cookie`.
//! `key` checks the token's signature, `link` checks its claims, and `origin` decides which pages may use the cookie.

mod cookie;
mod key;
mod link;
mod origin;
mod target;

use key::Key;
use link::{Link, Refusal};
use piko_plugin_sdk::{Authentication, Config, Plugin, Request, Response, Result, Verdict, plugin, secrets};
use serde::Deserialize;
use target::Target;

/// The plugin's `config`, which has no keys. It is parsed so that any key is an error.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {}

struct ShareLink {
    key: Key,
}

#[plugin]
impl Plugin for ShareLink {
    fn new(config: &Config) -> Result<Self> {
        let Settings {} = config.parse()?;
        Ok(ShareLink { key: Key::parse(&secrets::require("key")?)? })
    }

    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        // The exchange is a denial, so that no route or other plugin gets the URL with the token.
        if let Some(target) = Target::with_token(&request.path_with_query()) {
            let response = match self.verify(&target.token, request) {
                Ok(link) => {
                    redirect(&target, "").with_header("set-cookie", cookie::set(&target.token, &link))
                }
                Err(refusal) => refuse(refusal),
            };
            return Ok(Authentication::deny(response));
        }

        // A cookie that is no longer valid must not keep its visitor from another method, such as a login.
        let tokens = cookie::tokens(request);
        let Some(link) = tokens.iter().find_map(|token| self.verify(token, request).ok()) else {
            return Ok(Authentication::skip());
        };
        if !origin::may_use_cookie(request) {
            return Ok(Authentication::deny(refuse(Refusal::OtherOrigin)));
        }
        // A service worker would see the URL of every link that this browser opens at the host later.
        if request.header_bytes("service-worker").is_some() {
            return Ok(Authentication::deny(refuse(Refusal::ServiceWorker)));
        }
        remove_tokens(request)?;
        Authentication::allow(link.claims())
    }

    /// Keeps tokens from the service when another method has admitted the request, or when it needed none.
    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(target) = Target::with_token(&request.path_with_query()) else {
            remove_tokens(request)?;
            return Ok(Verdict::Next);
        };
        // Only a redirect takes the token out of the address bar, where the page's scripts could read it.
        let mut response = redirect(&target, &request.header("x-forwarded-prefix").unwrap_or_default());
        // The endpoint is not checked here, because a route may have changed it. It is checked whenever the cookie is
        // used.
        if let Ok(link) = Link::verify(&target.token, &self.key, request) {
            response = response.with_header("set-cookie", cookie::set(&target.token, &link));
        }
        Ok(response.into())
    }
}

impl ShareLink {
    /// Returns the token's link, if it opens the request's host and endpoint now.
    fn verify(&self, token: &str, request: &Request) -> Result<Link, Refusal> {
        let link = Link::verify(token, &self.key, request)?;
        link.check_endpoint(request)?;
        Ok(link)
    }
}

/// Removes the cookie, and a `Referer` that names a link.
fn remove_tokens(request: &Request) -> Result<()> {
    cookie::remove(request)?;
    if request.header_all("referer").iter().any(|url| Target::with_token(url).is_some()) {
        request.remove_header("referer")?;
    }
    Ok(())
}

/// Redirects to the same URL without the token. `prefix` is what a route has stripped from the path.
fn redirect(target: &Target, prefix: &str) -> Response {
    private(Response::new(303).with_header("location", target.location(prefix)))
}

fn refuse(refusal: Refusal) -> Response {
    let (status, message) = match refusal {
        Refusal::Invalid => (401, "this link is not valid\n"),
        Refusal::Incomplete => {
            (401, "this link is not valid: it needs the claims exp, aud and piko.endpoints\n")
        }
        Refusal::TooLong => (401, "this link is too long for a cookie\n"),
        Refusal::Expired => (401, "this link has expired\n"),
        Refusal::NotInSeconds => (401, "this link is not valid: exp must be in seconds\n"),
        Refusal::NotYetValid => (401, "this link is not valid yet\n"),
        Refusal::OtherHost => (403, "this link is for another host or port\n"),
        Refusal::OtherEndpoint => (403, "this link is not for this endpoint\n"),
        Refusal::OtherOrigin => (403, "a page of another origin cannot use this link\n"),
        Refusal::ServiceWorker => (403, "a link does not permit service workers\n"),
    };
    private(Response::text(status, message))
}

/// Keeps a URL with a token out of caches, and out of the `Referer` of the next request.
fn private(response: Response) -> Response {
    response.with_header("cache-control", "no-store").with_header("referrer-policy", "no-referrer")
}

#[cfg(test)]
mod tests;
