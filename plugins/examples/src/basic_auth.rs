//! HTTP Basic authentication (RFC 7617). Each of the plugin's secrets is a user's password.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, plugin, secrets};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

struct BasicAuth;

#[plugin]
impl Plugin for BasicAuth {
    fn new(_: &Config) -> Result<Self> {
        Ok(BasicAuth)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(user) = authenticate(request) else {
            let response = Response::text(401, "unauthorized\n");
            return Ok(response.with_header("www-authenticate", r#"Basic realm="piko""#).into());
        };
        request.remove_header("authorization")?;
        request.set_header("x-user", user)?;
        Ok(Verdict::Next)
    }
}

/// Returns the user's name if the request has that user's password.
fn authenticate(request: &Request) -> Option<String> {
    let encoded = request.authorization("Basic")?;
    let credentials = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (user, password) = credentials.split_once(':')?;

    // Digests have equal lengths, so comparing them does not reveal the password's length.
    let given = Sha256::digest(password);
    let expected = Sha256::digest(secrets::require(user).ok()?);
    if given.ct_eq(&expected).into() { Some(user.to_owned()) } else { None }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn accepts_only_the_right_password() {
        mock::secret("ada", "pass:word");
        let status = |pair| {
            let header = format!("Basic {}", BASE64_STANDARD.encode(pair));
            BasicAuth.on_request(&Request::get("/").with_header("authorization", header)).unwrap().status()
        };
        assert_eq!(["ada:pass:word", "ada:pass", "bob:"].map(status), [None, Some(401), Some(401)]);
    }
}
