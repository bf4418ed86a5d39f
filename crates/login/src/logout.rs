//! The end of a session, here and at the provider.

use bytes::Bytes;
use http::{HeaderValue, Response};
use url::Url;

use crate::browser::page::page;
use crate::browser::response::{redirect, text};
use crate::config::LogoutMode;
use crate::error::LoginError;
use crate::login::Login;
use crate::session::data::Session;

pub(crate) const LOGGED_OUT: &str = "You are logged out.\n";

impl Login {
    /// Responds to a logout with the `deletions` of its cookies.
    pub(crate) async fn log_out(
        &self,
        session: &Session,
        deletions: Vec<HeaderValue>,
    ) -> Result<Response<Bytes>, LoginError> {
        let destination = self.config.logout_redirect.as_deref();
        let Some(mut url) = self.logout_url().await else {
            return match destination {
                Some(destination) => redirect(destination, deletions),
                None => Ok(text(LOGGED_OUT, deletions)),
            };
        };
        url.query_pairs_mut().append_pair("client_id", &self.config.client_id);
        if self.config.logout == LogoutMode::Cognito {
            url.query_pairs_mut().extend_pairs(destination.map(|destination| ("logout_uri", destination)));
            return redirect(url.as_str(), deletions);
        }
        url.query_pairs_mut()
            .extend_pairs(session.id_token.as_deref().map(|token| ("id_token_hint", token)))
            .extend_pairs(destination.map(|destination| ("post_logout_redirect_uri", destination)));
        match session.id_token {
            Some(_) => redirect(url.as_str(), deletions),
            // Without the hint, Okta responds with an error, and Keycloak asks for a confirmation.
            None => {
                let link = ("Also log out at the identity provider".to_owned(), url.as_str());
                Ok(page("You are logged out of this site", [link], deletions))
            }
        }
    }

    async fn logout_url(&self) -> Option<Url> {
        match self.config.logout {
            LogoutMode::Local => None,
            LogoutMode::Provider => self.provider.end_session_url().await,
            // Older user pools do not announce it.
            LogoutMode::Cognito => self.provider.authorization_url().await.ok()?.join("/logout").ok(),
        }
    }
}
