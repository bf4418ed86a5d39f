//! HTTP basic authentication (RFC 7617) against an htpasswd file.
//!
//! This file reads the request's credentials. `htpasswd.rs` parses the file, and `verifier.rs` checks passwords against
//! it without blocking the runtime.

mod htpasswd;
mod verifier;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::header::AUTHORIZATION;

use crate::auth::request::{AuthRequest, AuthResult, Identity};
use crate::config::BasicAuthConfig;
use crate::failure::Failure;
use verifier::{Overloaded, Verifier};

/// Maximum length of the encoded credentials, which queued attempts keep in memory.
const MAX_CREDENTIALS: usize = 2048;
/// Maximum size of the file: about 200,000 users.
const MAX_FILE_SIZE: u64 = 16 << 20;

/// The `basic_auth` method.
pub(crate) struct BasicAuth {
    verifier: Arc<Verifier>,
    challenge: HeaderValue,
}

impl BasicAuth {
    /// Returns the method for the same users under the realm of `config`.
    pub(crate) fn with_realm_of(&self, config: &BasicAuthConfig) -> Result<BasicAuth, String> {
        Ok(BasicAuth { verifier: self.verifier.clone(), challenge: config.challenge()? })
    }

    pub(crate) fn load(config: &BasicAuthConfig) -> Result<BasicAuth, String> {
        let file = config.file.display();
        let text = piko_units::file::read_text_limited(&config.file, MAX_FILE_SIZE);
        let text = text.map_err(|error| format!("{file}: {error}"))?;
        let users = htpasswd::parse(&text).map_err(|error| format!("{file}: {error}"))?;
        Ok(BasicAuth { verifier: Arc::new(Verifier::new(users)), challenge: config.challenge()? })
    }

    /// Whether this `Authorization` value names a user in the file. The password is not verified.
    pub(crate) fn owns(&self, authorization: &HeaderValue) -> bool {
        credentials(authorization).is_some_and(|(user, _)| self.verifier.knows(&user))
    }

    /// Whether a user that `earlier` has allowed has the same hash here. Comparing passwords instead would mean keeping
    /// them, and hashing once for each open connection.
    pub(crate) fn still_trusts(&self, earlier: &BasicAuth, user: &str) -> bool {
        self.verifier.hash_of(user).is_some_and(|hash| earlier.verifier.hash_of(user) == Some(hash))
    }

    pub(crate) async fn check(&self, request: &AuthRequest<'_>) -> AuthResult {
        let challenge = || AuthResult::Unauthenticated(Some(self.challenge.clone()));
        let Some((user, password)) = request.headers.get(AUTHORIZATION).and_then(credentials) else {
            return challenge();
        };
        match self.verifier.verify(&user, &password).await {
            Ok(true) => AuthResult::Allowed(Identity { user: Some(user), ..Identity::default() }),
            Ok(false) => challenge(),
            Err(Overloaded) => AuthResult::Unavailable(Failure::AuthServiceUnavailable),
        }
    }
}

/// The user and password in an `Authorization` header. The password may contain colons and need not be UTF-8.
fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > MAX_CREDENTIALS {
        return None;
    }
    let mut user = STANDARD.decode(encoded.trim()).ok()?;
    let colon = memchr::memchr(b':', &user)?;
    let password = user.split_off(colon + 1);
    user.truncate(colon);
    Some((String::from_utf8(user).ok()?, password))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_split_at_the_first_colon() {
        let parse = |scheme: &str, text: &str| {
            credentials(&format!("{scheme} {}", STANDARD.encode(text)).parse().unwrap())
        };
        assert_eq!(parse("basic", "zoë:a:b"), Some(("zoë".to_owned(), b"a:b".to_vec())));
        assert_eq!(parse("Basic", "no colon"), None);
        assert_eq!(parse("Bearer", "a:b"), None);
        assert_eq!(parse("Basic", &format!("a:{}", "b".repeat(MAX_CREDENTIALS))), None);
    }
}
