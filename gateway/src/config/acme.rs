//! Certificates of the proxy port: `proxy.certificates` and `proxy.acme`.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use piko_net::tls::ClientTlsConfig;
use piko_units::file::read_secret;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Let's Encrypt's limit of new orders per account in three hours.
const DEFAULT_MAX_ORDERS: u32 = 300;
/// Maximum lengths of a DNS name and of a label (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// A certificate that is served for the names in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateConfig {
    /// PEM file with the certificate, followed by its intermediates. Reloaded when it changes.
    pub cert: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
}

/// Automatic certificates from an ACME certificate authority (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AcmeConfig {
    /// Contact address of the account. Setting it enables ACME and accepts the certificate authority's terms of
    /// service. Requires `data_dir`.
    pub email: String,
    /// Directory URL of the certificate authority. Default: Let's Encrypt.
    pub directory: String,
    /// TLS for connections to the certificate authority.
    pub tls: ClientTlsConfig,
    /// Challenge types, in order of preference: `tls-alpn-01`, `http-01` or `dns-01`. After a failure, the next one is
    /// tried. Default: `tls-alpn-01`, then `http-01` with `redirect_bind_addr`, then `dns-01` with `dns_command`.
    pub challenges: Vec<AcmeChallenge>,
    /// Program and arguments that manage the TXT records of `dns-01`, which wildcards need. It runs without a shell,
    /// with `present` or `cleanup`, the record's name and its value appended. It must exit within five minutes, once
    /// the record is visible.
    pub dns_command: Vec<String>,
    /// Names to obtain certificates for, in addition to `agent_host`, the hosts of endpoints and the subdomains of
    /// `domains`.
    pub names: Vec<String>,
    /// The latest time to renew a certificate, before its expiry. 0: when the certificate authority suggests, or else
    /// with a third of its lifetime left.
    pub renew_before: HumanDuration,
    /// External Account Binding, which ZeroSSL, Google Trust Services and others require.
    pub external_account: ExternalAccountConfig,
    /// Certificate profile to request, such as `tlsserver` or `shortlived`. It applies from each certificate's next
    /// renewal. Default: the certificate authority's.
    pub profile: String,
    /// Orders per three hours, shared by the nodes of the cluster. 0: unlimited.
    pub max_orders: u32,
}

/// Credentials that bind the ACME account to an account with the certificate authority (RFC 8555, section 7.3.4).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ExternalAccountConfig {
    /// Key identifier.
    pub key_id: String,
    /// HMAC key in base64, as the certificate authority shows it.
    pub hmac_key: Secret,
    /// File that contains `hmac_key`.
    pub hmac_key_file: Option<PathBuf>,
}

impl ExternalAccountConfig {
    fn validate(&self) -> Result<(), Invalid> {
        let keys = usize::from(!self.hmac_key.is_empty()) + usize::from(self.hmac_key_file.is_some());
        if keys != usize::from(!self.key_id.is_empty()) {
            let message = "set key_id, and exactly one of hmac_key and hmac_key_file";
            return Err(Invalid::new("proxy.acme.external_account", message));
        }
        if self.hmac_key.is_empty() { Ok(()) } else { self.load_key().map(drop) }
    }

    /// The decoded HMAC key. Authorities use both base64 alphabets, with and without padding.
    pub(crate) fn load_key(&self) -> Result<Vec<u8>, Invalid> {
        let key = if self.hmac_key_file.is_some() { "hmac_key_file" } else { "hmac_key" };
        let invalid = |message: String| Invalid::new(format!("proxy.acme.external_account.{key}"), message);
        let text = match &self.hmac_key_file {
            Some(path) => {
                read_secret(path).map_err(|error| invalid(format!("{}: {error}", path.display())))?
            }
            None => self.hmac_key.expose().to_owned(),
        };
        let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let decoded = URL_SAFE_NO_PAD.decode(text).ok().filter(|key| !key.is_empty());
        decoded.ok_or_else(|| invalid("is not base64; copy it as the certificate authority shows it".into()))
    }
}

/// A method of proving control of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AcmeChallenge {
    /// A TLS handshake on port 443 (RFC 8737).
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
    /// An HTTP request on port 80, to `proxy.redirect_bind_addr`.
    #[serde(rename = "http-01")]
    Http01,
    /// A TXT record, which `dns_command` creates.
    #[serde(rename = "dns-01")]
    Dns01,
}

impl Default for AcmeConfig {
    fn default() -> Self {
        AcmeConfig {
            email: String::new(),
            directory: LETS_ENCRYPT.to_owned(),
            tls: ClientTlsConfig::default(),
            challenges: Vec::new(),
            dns_command: Vec::new(),
            names: Vec::new(),
            renew_before: HumanDuration::secs(0),
            external_account: ExternalAccountConfig::default(),
            profile: String::new(),
            max_orders: DEFAULT_MAX_ORDERS,
        }
    }
}

impl AcmeConfig {
    /// Returns whether the node obtains certificates through ACME.
    pub fn is_enabled(&self) -> bool {
        !self.email.is_empty()
    }

    /// The challenge types for names that are not wildcards, in order of preference.
    pub(crate) fn challenge_order(&self, has_redirect_port: bool) -> Vec<AcmeChallenge> {
        if !self.challenges.is_empty() {
            return self.challenges.clone();
        }
        let mut order = vec![AcmeChallenge::TlsAlpn01];
        order.extend(has_redirect_port.then_some(AcmeChallenge::Http01));
        order.extend((!self.dns_command.is_empty()).then_some(AcmeChallenge::Dns01));
        order
    }

    pub(super) fn validate(&self, has_redirect_port: bool) -> Result<(), Invalid> {
        let invalid = |key: &str, message: String| Err(Invalid::new(format!("proxy.acme.{key}"), message));
        if !self.is_enabled() {
            let is_unused =
                self.names.is_empty() && self.dns_command.is_empty() && self.challenges.is_empty();
            if is_unused
                && self.profile.is_empty()
                && self.external_account == ExternalAccountConfig::default()
            {
                return Ok(());
            }
            return invalid("email", "is required to obtain certificates".into());
        }
        let is_address =
            self.email.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
        if !is_address || self.email.contains([' ', ',', '?']) {
            let email = &self.email;
            return invalid(
                "email",
                format!("{email:?} is not an email address; expected a value like ops@example.com"),
            );
        }
        if !Url::parse(&self.directory).is_ok_and(|url| url.scheme() == "https") {
            return invalid("directory", format!("must be an https URL, such as {LETS_ENCRYPT}"));
        }
        self.tls.validate("proxy.acme.tls")?;
        self.external_account.validate()?;
        if self.challenges.contains(&AcmeChallenge::Http01) && !has_redirect_port {
            return invalid("challenges", "http-01 needs proxy.redirect_bind_addr, such as \":80\"".into());
        }
        if self.challenges.contains(&AcmeChallenge::Dns01) && self.dns_command.is_empty() {
            return invalid("challenges", "dns-01 needs proxy.acme.dns_command".into());
        }
        if self.dns_command.first().is_some_and(String::is_empty) {
            return invalid("dns_command", "must start with a program".into());
        }
        for name in &self.names {
            if name.parse::<std::net::IpAddr>().is_ok() {
                return invalid("names", format!("{name}: {NO_ADDRESS_CERTIFICATES}"));
            }
            if certificate_name(name).is_none() {
                let message = format!("{name:?} is not a valid name; expected a value like app.example.com");
                return invalid("names", message);
            }
            if name.starts_with("*.") && self.dns_command.is_empty() {
                return invalid("names", format!("the wildcard {name:?} needs proxy.acme.dns_command"));
            }
        }
        Ok(())
    }
}

/// Why an IP address gets no certificate.
pub(crate) const NO_ADDRESS_CERTIFICATES: &str =
    "ordering a certificate for an IP address is not supported; use a host name, or a certificate file";

/// Converts a host or `*.host` to lowercase ASCII. Returns `None` if a certificate cannot have it as a DNS name.
pub(crate) fn certificate_name(name: &str) -> Option<String> {
    let (prefix, host) = name.strip_prefix("*.").map_or(("", name), |host| ("*.", host));
    let host = idna::domain_to_ascii(host.strip_suffix('.').unwrap_or(host)).ok()?;
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_address = host.parse::<std::net::IpAddr>().is_ok();
    let name = format!("{prefix}{host}");
    (name.len() <= MAX_NAME && host.split('.').all(is_label) && !is_address).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hmac_key_may_use_either_alphabet_and_is_never_quoted() {
        let load = |text: &str| {
            ExternalAccountConfig { hmac_key: text.to_owned().into(), ..Default::default() }.load_key()
        };
        for text in ["-_8", "+/8=", "-_8=\n"] {
            assert_eq!(load(text), Ok(vec![0xFB, 0xFF]), "{text:?}");
        }
        assert!(load("hunter2!").is_err_and(|error| !error.message.contains("hunter2")));
    }

    #[test]
    fn names_are_normalized_or_rejected() {
        assert_eq!(certificate_name("App.Example.com.").as_deref(), Some("app.example.com"));
        assert_eq!(certificate_name("*.bücher.example").as_deref(), Some("*.xn--bcher-kva.example"));
        for name in
            ["", "*", "a..b", "a_b.example", "-a.example", "../a", "a.*.example", "127.0.0.1", "a:443"]
        {
            assert_eq!(certificate_name(name), None, "{name}");
        }
    }
}
