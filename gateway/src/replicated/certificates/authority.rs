//! The configured certificate authority, and the cluster's account with it (RFC 8555, section 7.3).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, NewAccount};
use piko_net::http_client::{HttpClient, Limits};
use piko_net::tls::LiveClientTls;
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::directory::Directory;
use super::record::{ACCOUNT, Record, now};
use super::store::Store;
use super::transport::Transport;
use crate::config::{AcmeChallenge, AcmeConfig};

/// A certificate chain takes a few kilobytes.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(30), max_body: 1 << 20 };
/// Seconds between replacements of a rejected account. Let's Encrypt allows an address ten accounts in three hours.
const REPLACEMENT_INTERVAL: i64 = 3600;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// One version of `proxy.acme`. An order keeps its version through a reload.
pub(super) struct Authority {
    pub(super) config: AcmeConfig,
    /// In order of preference. Never empty.
    pub(super) challenge_types: Vec<AcmeChallenge>,
    external_account: Option<ExternalAccountKey>,
    http: Arc<HttpClient>,
}

/// Changes of the account. They are serialized, so that concurrent orders do not register an account each.
#[derive(Default)]
pub(super) struct Registrar(Mutex<Changes>);

#[derive(Default)]
struct Changes {
    replaced_at: i64,
    /// The address last sent. Each is sent once, or nodes with different ones would keep changing it.
    contact: String,
}

impl Authority {
    /// An error message starts with its configuration key.
    pub(super) fn new(config: &AcmeConfig, has_redirect_port: bool) -> Result<Authority, String> {
        let tls = LiveClientTls::load(&config.tls).map_err(|error| format!("proxy.acme.tls: {error}"))?;
        let external = &config.external_account;
        let key = (!external.key_id.is_empty()).then(|| external.load_key()).transpose();
        let key = key.map_err(|invalid| format!("{}: {}", invalid.key, invalid.message))?;
        Ok(Authority {
            config: config.clone(),
            challenge_types: config.challenge_order(has_redirect_port),
            external_account: key.map(|key| ExternalAccountKey::new(external.key_id.clone(), &key)),
            http: Arc::new(HttpClient::new(tls, LIMITS)),
        })
    }

    /// The settings that can make an order fail, besides the directory.
    pub(super) fn fingerprint(&self) -> String {
        let AcmeConfig { email, tls, dns_command, external_account, profile, .. } = &self.config;
        format!("{:?}", (email, tls, dns_command, &external_account.key_id, profile, &self.challenge_types))
    }

    pub(super) fn transport(&self) -> Transport {
        Transport::new(self.http.clone())
    }

    /// Fetches a resource that needs no account.
    pub(super) async fn get(&self, url: &str) -> Result<Response<Bytes>, String> {
        let request = Request::get(url).body(Bytes::new()).map_err(|error| error.to_string())?;
        self.http
            .send(request)
            .await
            .map_err(|error| format!("cannot reach the certificate authority: {error}"))
    }

    pub(super) async fn directory(&self) -> Result<Directory, String> {
        let response = self.get(&self.config.directory).await?;
        match response.status() {
            status if status.is_success() => Directory::parse(response.body()),
            status => Err(format!("proxy.acme.directory: the certificate authority responded with {status}")),
        }
    }

    /// The stored account with this authority.
    async fn stored_account(
        &self,
        store: &Store,
        transport: &Transport,
    ) -> Result<Option<(Account, Arc<Record>)>, BoxError> {
        if let Some(stored) = store.get(ACCOUNT)
            && stored.directory == self.config.directory
            && let Ok(credentials) = serde_json::from_str::<AccountCredentials>(&stored.key)
        {
            let builder = Account::builder_with_http(Box::new(transport.clone()));
            return Ok(Some((builder.from_credentials(credentials).await?, stored)));
        }
        Ok(None)
    }

    fn contact(&self) -> String {
        format!("mailto:{}", self.config.email)
    }
}

impl Registrar {
    /// The stored account. Registers one if there is none, or if the authority has `rejected` its ID.
    pub(super) async fn account(
        &self,
        authority: &Authority,
        store: &Arc<Store>,
        transport: &Transport,
        rejected: Option<&str>,
    ) -> Result<Account, BoxError> {
        let mut changes = self.0.lock().await;
        if let Some((account, _)) = authority.stored_account(store, transport).await? {
            if Some(account.id()) != rejected || now() < changes.replaced_at + REPLACEMENT_INTERVAL {
                return Ok(account);
            }
            warn!("the certificate authority no longer accepts the ACME account; registering another");
        }
        // If the directory is unavailable, the registration fails too, with the delay that the authority requests.
        if let Ok(directory) = authority.directory().await {
            directory.check_account(&authority.config)?;
        }
        let contact = authority.contact();
        let url = &authority.config.directory;
        let new =
            NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let (account, credentials) =
            builder.create(&new, url.clone(), authority.external_account.as_ref()).await?;
        if rejected.is_some() {
            changes.replaced_at = now();
        }
        save(store, url, serde_json::to_string(&credentials)?, contact).await?;
        Ok(account)
    }

    /// Sends a changed `email` to the authority (RFC 8555, section 7.3.2).
    pub(super) async fn update_contact(
        &self,
        authority: &Authority,
        store: &Arc<Store>,
    ) -> Result<(), BoxError> {
        let mut changes = self.0.lock().await;
        let contact = authority.contact();
        if changes.contact == contact || store.get(ACCOUNT).is_none_or(|stored| stored.contact == contact) {
            return Ok(());
        }
        changes.contact.clone_from(&contact);
        if let Some((account, stored)) = authority.stored_account(store, &authority.transport()).await? {
            account.update_contacts(&[&contact]).await?;
            info!("updated the contact address of the ACME account");
            save(store, &stored.directory, stored.key.clone(), contact).await?;
        }
        Ok(())
    }
}

async fn save(
    store: &Arc<Store>,
    directory: &str,
    credentials: String,
    contact: String,
) -> Result<(), String> {
    let version = now().max(store.version(ACCOUNT).saturating_add(1));
    store.insert(Record { contact, ..Record::account(directory, credentials, version) })?;
    store.save().await;
    Ok(())
}

/// Fetches the directory of the certificate authority, and checks that it can serve this configuration.
///
/// # Errors
/// Returns why no order could succeed.
pub async fn check_acme_directory(config: &AcmeConfig) -> Result<(), String> {
    // The redirect port affects only the order of the challenges, which this check does not use.
    let has_redirect_port = false;
    let directory = Authority::new(config, has_redirect_port)?.directory().await?;
    directory.check_account(config)?;
    directory.check_profile(config)
}
