//! Login at an OpenID Connect provider or GitHub: the authorization code flow with PKCE, and sessions in encrypted cookies.
//!
//! No node stores a flow or a session, so each step may reach a different node:
//!
//! 1. [`Logins::authenticate`] redirects a browser to the provider. The flow is sealed into `state`, and bound to a
//!    random cookie on the original host.
//! 2. The provider redirects to the callback. If that is on another host, [`Logins::serve`] seals the authorization code
//!    for the original host and redirects there: the handover.
//! 3. The original host checks the cookie of step 1, redeems the code and sets the session cookie.
//!
//! Tokens never appear in a handover URL, and one cannot be replayed, because the provider accepts a code only once.

mod browser;
mod config;
mod error;
mod flow;
mod login;
mod logins;
mod logout;
mod provider;
mod refresh;
mod seal;
mod session;
#[cfg(test)]
mod tests;

pub use browser::chooser::chooser;
pub use browser::cookies::{apply_cookie, is_login_cookie, strip_cookies};
pub use browser::request::{LoginRequest, REQUEST_HEADERS};
pub use config::{LoginConfig, LogoutMode, PATH_PREFIX, ProviderKind};
pub use error::LoginError;
pub use logins::{Authentication, Logins};
pub use refresh::RefreshOwners;
pub use session::claims::{ClaimFilter, has_unverified_email};
