//! The cookie that holds a link's token.

use piko_plugin_sdk::{Request, Result};

use crate::link::Link;

/// The cookie's name. The prefix `__Host-` keeps sibling hosts from setting it.
const NAME: &str = "__Host-piko_link";

/// The most cookies that are tried, since each costs a signature check. A browser has at most a partitioned and an
/// unpartitioned cookie of one name.
const MAX_TOKENS: usize = 2;

/// Returns the value of `Set-Cookie`. Browsers that block third-party cookies still accept a partitioned one in an
/// iframe.
pub(crate) fn set(token: &str, link: &Link) -> String {
    let max_age = link.seconds_left;
    format!("{NAME}={token}; Path=/; Max-Age={max_age}; Secure; HttpOnly; SameSite=None; Partitioned")
}

/// Returns the tokens in the request's cookies, unverified.
pub(crate) fn tokens(request: &Request) -> Vec<String> {
    let header = header(request);
    let tokens = pairs(&header).filter_map(token).take(MAX_TOKENS);
    tokens.map(|token| String::from_utf8_lossy(token).into_owned()).collect()
}

/// Removes the cookie, and keeps the others byte for byte.
pub(crate) fn remove(request: &Request) -> Result<()> {
    let header = header(request);
    if pairs(&header).all(|pair| token(pair).is_none()) {
        return Ok(());
    }
    let others: Vec<&[u8]> = pairs(&header).filter(|pair| token(pair).is_none()).collect();
    if others.is_empty() {
        request.remove_header("cookie")?;
    } else {
        request.set_header("cookie", others.join(&b"; "[..]))?;
    }
    Ok(())
}

/// Returns all of the request's cookies, which the node has joined in one header.
fn header(request: &Request) -> Vec<u8> {
    request.header_bytes("cookie").unwrap_or_default()
}

fn pairs(header: &[u8]) -> impl Iterator<Item = &[u8]> {
    header.split(|byte| *byte == b';').map(<[u8]>::trim_ascii).filter(|pair| !pair.is_empty())
}

fn token(pair: &[u8]) -> Option<&[u8]> {
    pair.strip_prefix(NAME.as_bytes())?.strip_prefix(b"=")
}
