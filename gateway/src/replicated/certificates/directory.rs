//! The directory of a certificate authority (RFC 8555, section 7.1.1), for what `instant-acme` does not expose.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::config::AcmeConfig;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Directory {
    #[serde(rename = "newOrder")]
    _new_order: IgnoredAny,
    pub(super) renewal_info: Option<String>,
    #[serde(default)]
    meta: Meta,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Meta {
    external_account_required: bool,
    profiles: BTreeMap<String, IgnoredAny>,
}

impl Directory {
    pub(super) fn parse(body: &[u8]) -> Result<Directory, String> {
        serde_json::from_slice(body)
            .map_err(|_| "proxy.acme.directory: the response is not an ACME directory".into())
    }

    /// Checks that an account can be registered.
    pub(super) fn check_account(&self, config: &AcmeConfig) -> Result<(), String> {
        if self.meta.external_account_required && config.external_account.key_id.is_empty() {
            return Err("the certificate authority requires External Account Binding; set proxy.acme.external_account".into());
        }
        Ok(())
    }

    /// Checks the profile, which an authority without profiles would silently ignore.
    pub(super) fn check_profile(&self, config: &AcmeConfig) -> Result<(), String> {
        if config.profile.is_empty() || self.meta.profiles.contains_key(&config.profile) {
            return Ok(());
        }
        let profile = &config.profile;
        let offered = Vec::from_iter(self.meta.profiles.keys());
        Err(format!(
            "proxy.acme.profile: the certificate authority has no profile {profile:?}; it offers {offered:?}"
        ))
    }
}
