//! The ACME client: one order with the certificate authority, from the account to the certificate (RFC 8555).

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use piko_net::http_client::{HttpClient, Limits, retry_after};
use piko_net::tls::{LiveClientTls, TlsError};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::sync::Mutex;
use tracing::warn;

use super::dns_command;
use super::record::{ACCOUNT, Record, now};
use super::replicate::AcmeState;
use crate::config::{AcmeChallenge, AcmeConfig};
use crate::replicated::anti_entropy::Replicator;

/// A certificate chain takes a few kilobytes.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(30), max_body: 1 << 20 };
/// Polling for the validation, and then for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// The delay after a rate limit without a usable `Retry-After`, in seconds.
const RATE_LIMIT_DELAY: u64 = 3600;
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A failed order.
pub(super) struct OrderError {
    pub(super) message: String,
    /// The delay that the certificate authority requested, or zero.
    pub(super) retry_after: Duration,
}

pub(super) struct Authority {
    pub(super) config: AcmeConfig,
    http: Arc<HttpClient>,
    /// Keeps concurrent orders from creating an account each.
    registering: Mutex<()>,
    /// A name and its wildcard share one TXT record, which a simple command would overwrite.
    editing_dns: Mutex<()>,
}

impl Authority {
    pub(super) fn new(config: &AcmeConfig) -> Result<Authority, TlsError> {
        let http = Arc::new(HttpClient::new(LiveClientTls::load(&config.tls)?, LIMITS));
        Ok(Authority {
            config: config.clone(),
            http,
            registering: Mutex::new(()),
            editing_dns: Mutex::new(()),
        })
    }

    /// Obtains a certificate with a new key.
    pub(super) async fn order(
        &self,
        name: &str,
        challenge: AcmeChallenge,
        cluster: &Replicator<AcmeState>,
    ) -> Result<Record, OrderError> {
        let transport = Transport { http: self.http.clone(), retry_after: Arc::default() };
        self.try_order(name, challenge, cluster, &transport).await.map_err(|error| OrderError {
            message: error.to_string(),
            retry_after: Duration::from_secs(transport.retry_after.load(Relaxed)),
        })
    }

    async fn try_order(
        &self,
        name: &str,
        challenge: AcmeChallenge,
        cluster: &Replicator<AcmeState>,
        transport: &Transport,
    ) -> Result<Record, BoxError> {
        let identifiers = [Identifier::Dns(name.to_owned())];
        let request = NewOrder::new(&identifiers);
        let (account, version) = self.account(cluster, transport, None).await?;
        let mut order = match account.new_order(&request).await {
            Err(Error::Api(problem)) if problem.r#type.as_deref() == Some(NO_ACCOUNT) => {
                let (account, _) = self.account(cluster, transport, Some(version)).await?;
                account.new_order(&request).await?
            }
            result => result?,
        };

        let editing =
            if challenge == AcmeChallenge::Dns01 { Some(self.editing_dns.lock().await) } else { None };
        let mut txt_value = None;
        let validated = self.validate(&mut order, name, challenge, cluster, &mut txt_value).await;
        if let Some(value) = txt_value
            && let Err(error) = dns_command::run(&self.config.dns_command, "cleanup", name, &value).await
        {
            warn!(%name, %error, "cannot remove a challenge's DNS record");
        }
        drop(editing);
        validated?;

        let (csr, key) = signing_request(name)?;
        order.finalize_csr(&csr).await?;
        let chain = order.poll_certificate(&POLLING).await?;
        Ok(Record::certificate(name, &self.config.directory, chain, key)?)
    }

    /// The stored account and its version. Creates one if there is none, or if its version is `rejected`.
    async fn account(
        &self,
        cluster: &Replicator<AcmeState>,
        transport: &Transport,
        rejected: Option<i64>,
    ) -> Result<(Account, i64), BoxError> {
        let _registering = self.registering.lock().await;
        let (builder, directory) =
            (Account::builder_with_http(Box::new(transport.clone())), &self.config.directory);
        if let Some(stored) = cluster.local.store.get(ACCOUNT)
            && stored.directory == *directory
            && Some(stored.version) != rejected
            && let Ok(credentials) = serde_json::from_str::<AccountCredentials>(&stored.key)
        {
            return Ok((builder.from_credentials(credentials).await?, stored.version));
        }
        let contact = format!("mailto:{}", self.config.email);
        let contacts = [contact.as_str()];
        let new =
            NewAccount { contact: &contacts, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, directory.clone(), None).await?;
        let version = now().max(cluster.local.store.version(ACCOUNT).saturating_add(1));
        cluster.local.store.insert(Record::account(
            directory,
            serde_json::to_string(&credentials)?,
            version,
        ))?;
        cluster.local.store.save().await;
        Ok((account, version))
    }

    /// Proves control of the name. Sets `txt_value` if a DNS record needs cleaning up.
    async fn validate(
        &self,
        order: &mut Order,
        name: &str,
        challenge: AcmeChallenge,
        cluster: &Replicator<AcmeState>,
        txt_value: &mut Option<String>,
    ) -> Result<(), BoxError> {
        let (kind, label) = match challenge {
            AcmeChallenge::TlsAlpn01 => (ChallengeType::TlsAlpn01, "tls-alpn-01"),
            AcmeChallenge::Http01 => (ChallengeType::Http01, "http-01"),
            AcmeChallenge::Dns01 => (ChallengeType::Dns01, "dns-01"),
        };
        {
            // An order for one name has one authorization.
            let mut authorizations = order.authorizations();
            let mut authorization = authorizations.next().await.ok_or("the order has no authorization")??;
            if authorization.status == AuthorizationStatus::Pending {
                let offered = authorization.challenge(kind);
                let mut offered =
                    offered.ok_or_else(|| format!("the certificate authority does not offer {label}"))?;
                let key_authorization = offered.key_authorization();
                if challenge == AcmeChallenge::Dns01 {
                    let value = txt_value.insert(key_authorization.dns_value());
                    dns_command::run(&self.config.dns_command, "present", name, value).await?;
                } else {
                    let value = key_authorization.as_str();
                    cluster.local.challenges.insert(name, value)?;
                    cluster.local.orders.in_flight.lock().insert(name.to_owned(), Some(value.to_owned()));
                    // A load balancer may send the validation to any node.
                    cluster.notify().await;
                }
                offered.set_ready().await?;
            }
        }
        let reason = match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => "the order is invalid".to_owned(),
            Err(error) => error.to_string(),
        };
        let reason = challenge_error(order).await.unwrap_or(reason);
        Err(format!("{label} validation failed: {reason}").into())
    }
}

/// The challenge's own error, which is more specific than the order's.
async fn challenge_error(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let state = authorization.refresh().await.ok()?;
    state.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(ToString::to_string)
}

/// A certificate signing request in DER, and its new P-256 key in PEM.
fn signing_request(name: &str) -> Result<(Vec<u8>, String), rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?.der().to_vec(), key.serialize_pem()))
}

/// The node's HTTP client, for one order.
#[derive(Clone)]
struct Transport {
    http: Arc<HttpClient>,
    /// Seconds. `instant-acme` does not expose the headers of an error response.
    retry_after: Arc<AtomicU64>,
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        Box::pin(self.clone().send(request))
    }
}

impl Transport {
    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let response = self.http.send(Request::from_parts(head, body)).await;
        let response = response.map_err(|error| {
            Error::Other(format!("cannot reach the certificate authority: {error}").into())
        })?;
        let requested = retry_after(response.headers()).map(|delay| delay.as_secs());
        match response.status() {
            StatusCode::TOO_MANY_REQUESTS => {
                self.retry_after.store(requested.unwrap_or(RATE_LIMIT_DELAY), Relaxed)
            }
            StatusCode::SERVICE_UNAVAILABLE => self.retry_after.store(requested.unwrap_or_default(), Relaxed),
            _ => {}
        }
        Ok(BytesResponse::from(response.map(Full::new)))
    }
}
