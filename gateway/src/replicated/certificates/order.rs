//! One attempt at an order, from the account to the certificate (RFC 8555, section 7.4).
//!
//! An order that a transient error interrupts is resumed by the next attempt, also after a restart. Starting over could
//! have a duplicate issued, of which Let's Encrypt allows five a week.

use std::time::{Duration, Instant};

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::authority::{Authority, BoxError};
use super::backoff::OrderError;
use super::dns_command;
use super::orders::Pending;
use super::record::{Record, now};
use super::replicate::AcmeState;
use super::transport::{Transient, Transport};
use crate::config::AcmeChallenge;
use crate::replicated::anti_entropy::Replicator;

/// Polling for the validation, and then for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// Bounds the `Retry-After` of an order in progress. Some authorities request a day, and finish within minutes.
const MAX_POLL_DELAY: Duration = Duration::from_mins(10);
/// Immediate retries after `badNonce`, in addition to those of `instant-acme`.
const NONCE_RETRIES: usize = 3;
const OTHER_CHALLENGES: &str = "http-01 needs proxy.redirect_bind_addr, and dns-01 proxy.acme.dns_command";

pub(super) struct Attempt<'a> {
    pub(super) name: &'a str,
    /// For a new order. A resumed one keeps its own.
    pub(super) challenge: AcmeChallenge,
    pub(super) authority: &'a Authority,
    pub(super) cluster: &'a Replicator<AcmeState>,
    pub(super) transport: Transport,
    pub(super) stop: &'a CancellationToken,
}

impl Attempt<'_> {
    /// Obtains a certificate with a new key. Returns `None` if it was stopped.
    pub(super) async fn run(&self) -> Option<Result<Record, OrderError>> {
        let orders = &self.cluster.local.orders;
        let mut retries = 0..NONCE_RETRIES;
        let error = loop {
            match self.obtain().await {
                Ok(record) => return record.map(Ok),
                Err(error) if has_type(&*error, "badNonce") && retries.next().is_some() => {}
                Err(error) => break error,
            }
        };
        let transient = match error.downcast_ref() {
            Some(Error::Timeout(until)) => {
                let delay = until.map(|until| until.saturating_duration_since(Instant::now()));
                Some(Transient::Unavailable(delay.unwrap_or_default().min(MAX_POLL_DELAY)))
            }
            _ if has_type(&*error, "badNonce") => Some(Transient::Unavailable(Duration::ZERO)),
            _ => self.transport.transient(),
        };
        if transient.is_none() {
            orders.set_pending(self.name, None);
        }
        Some(Err(OrderError { message: error.to_string(), transient }))
    }

    async fn obtain(&self) -> Result<Option<Record>, BoxError> {
        let Some(opened) = self.stop.run_until_cancelled(self.open()).await else { return Ok(None) };
        let (mut order, pending) = opened?;
        if order.state().status == OrderStatus::Pending {
            self.validate(&mut order, pending.challenge).await?;
        }
        let finish = async {
            if order.state().status == OrderStatus::Ready {
                order.finalize_csr(&signing_request(self.name, &pending.key)?).await?;
            }
            let chain = order.poll_certificate(&POLLING).await?;
            Ok(Record::certificate(self.name, &self.authority.config.directory, chain, pending.key)?)
        };
        self.stop.run_until_cancelled(finish).await.transpose()
    }

    /// Resumes the name's order, or creates one.
    async fn open(&self) -> Result<(Order, Pending), BoxError> {
        let AcmeState { store, orders, registrar, .. } = &*self.cluster.local;
        let config = &self.authority.config;
        let version = store.version(self.name);
        let mut account = registrar.account(self.authority, store, &self.transport, None).await?;
        if let Some(pending) = orders.pending(self.name, version)
            && (pending.account.as_str(), &pending.profile) == (account.id(), &config.profile)
        {
            match account.order(pending.url.clone()).await {
                Ok(mut order) => {
                    if order.state().status != OrderStatus::Invalid {
                        return Ok((order, pending));
                    }
                }
                Err(error) if self.is_transient(&error) => return Err(error.into()),
                Err(error) => debug!(name = self.name, %error, "cannot resume an order"),
            }
        }
        orders.set_pending(self.name, None);
        if !config.profile.is_empty() {
            self.authority.directory().await?.check_profile(config)?;
        }
        let order = match self.create(&account).await {
            Err(error) if is_account_gone(&error) => {
                account =
                    registrar.account(self.authority, store, &self.transport, Some(account.id())).await?;
                self.create(&account).await?
            }
            result => result?,
        };
        let pending = Pending {
            url: order.url().to_owned(),
            account: account.id().to_owned(),
            profile: config.profile.clone(),
            challenge: self.challenge,
            key: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
            version,
            created: now(),
        };
        orders.set_pending(self.name, Some(pending.clone()));
        orders.save().await;
        Ok((order, pending))
    }

    /// Creates an order that names the certificate it replaces, which exempts it from rate limits (RFC 9773, section 5).
    async fn create(&self, account: &Account) -> Result<Order, Error> {
        let config = &self.authority.config;
        let identifiers = [Identifier::Dns(self.name.to_owned())];
        let request = || match config.profile.as_str() {
            "" => NewOrder::new(&identifiers),
            profile => NewOrder::new(&identifiers).profile(profile),
        };
        let current =
            self.cluster.local.store.get(self.name).filter(|record| record.directory == config.directory);
        if let Some(id) = current.and_then(|record| record.identifier()) {
            match account.new_order(&request().replaces(id)).await {
                // The authority lacks the extension, another order has replaced the certificate, or the account is new.
                Err(error) if !self.is_transient(&error) => {
                    debug!(name = self.name, %error, "ordering without `replaces`")
                }
                result => return result,
            }
        }
        account.new_order(&request()).await
    }

    fn is_transient(&self, error: &Error) -> bool {
        self.transport.transient().is_some() || has_type(error, "badNonce")
    }

    /// Proves control of the name, and removes a DNS record even if it is stopped.
    async fn validate(&self, order: &mut Order, preferred: AcmeChallenge) -> Result<(), BoxError> {
        let mut txt_value = None;
        let mut editing = None;
        let validation = async {
            let challenge = self.choose(order, preferred).await?;
            if challenge == AcmeChallenge::Dns01 {
                editing = Some(self.cluster.local.editing_dns.lock().await);
            }
            self.respond(order, challenge, &mut txt_value).await?;
            self.wait_until_ready(order, challenge).await
        };
        let result = self.stop.run_until_cancelled(validation).await;
        if let Some(value) = txt_value
            && let Err(error) =
                dns_command::run(&self.authority.config.dns_command, "cleanup", self.name, &value).await
        {
            warn!(name = self.name, %error, "cannot remove a challenge's DNS record");
        }
        drop(editing);
        result.unwrap_or(Ok(()))
    }

    /// The preferred challenge, or else the first configured one that the authority offers.
    async fn choose(&self, order: &mut Order, preferred: AcmeChallenge) -> Result<AcmeChallenge, BoxError> {
        let mut authorizations = order.authorizations();
        let authorization = authorizations.next().await.ok_or("the order has no authorization")??;
        let is_offered = |challenge: &AcmeChallenge| {
            authorization.challenges.iter().any(|offered| offered.r#type == describe(*challenge).0)
        };
        let mut candidates = [preferred].into_iter().chain(self.authority.challenge_types.iter().copied());
        Ok(candidates.find(is_offered).unwrap_or(preferred))
    }

    /// Publishes the response to the challenge. Sets `txt_value` if a DNS record needs cleaning up.
    async fn respond(
        &self,
        order: &mut Order,
        challenge: AcmeChallenge,
        txt_value: &mut Option<String>,
    ) -> Result<(), BoxError> {
        // An order for one name has one authorization.
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or("the order has no authorization")??;
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(());
        }
        let (kind, label) = describe(challenge);
        let offered = authorization.challenge(kind);
        let mut offered = offered
            .ok_or_else(|| format!("the certificate authority does not offer {label}; {OTHER_CHALLENGES}"))?;
        let key_authorization = offered.key_authorization();
        let local = &self.cluster.local;
        if challenge == AcmeChallenge::Dns01 {
            let value = txt_value.insert(key_authorization.dns_value());
            dns_command::run(&self.authority.config.dns_command, "present", self.name, value).await?;
        } else {
            let value = key_authorization.as_str();
            local.challenges.insert(self.name, value)?;
            local.orders.in_flight.lock().insert(self.name.to_owned(), Some(value.to_owned()));
            // A load balancer may send the validation to any node.
            self.cluster.notify().await;
        }
        if offered.status == ChallengeStatus::Pending {
            offered.set_ready().await?;
        }
        Ok(())
    }

    async fn wait_until_ready(&self, order: &mut Order, challenge: AcmeChallenge) -> Result<(), BoxError> {
        let reason = match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => "the order is invalid".to_owned(),
            Err(error) if self.is_transient(&error) || matches!(error, Error::Timeout(Some(_))) => {
                return Err(error.into());
            }
            Err(error) => error.to_string(),
        };
        let reason = challenge_error(order).await.unwrap_or(reason);
        Err(format!("{} validation failed: {reason}", describe(challenge).1).into())
    }
}

fn describe(challenge: AcmeChallenge) -> (ChallengeType, &'static str) {
    match challenge {
        AcmeChallenge::TlsAlpn01 => (ChallengeType::TlsAlpn01, "tls-alpn-01"),
        AcmeChallenge::Http01 => (ChallengeType::Http01, "http-01"),
        AcmeChallenge::Dns01 => (ChallengeType::Dns01, "dns-01"),
    }
}

/// Whether the error is a problem document of this type (RFC 8555, section 6.7).
fn has_type(error: &(dyn std::error::Error + 'static), name: &str) -> bool {
    let Some(Error::Api(problem)) = error.downcast_ref() else { return false };
    problem.r#type.as_deref().and_then(|urn| urn.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}

/// Whether the account is deleted or deactivated. RFC 8555 specifies 401 for the latter; Boulder and Pebble send 403.
fn is_account_gone(error: &Error) -> bool {
    let Error::Api(problem) = error else { return false };
    let is_deactivated = problem.status == Some(401)
        || problem.detail.as_ref().is_some_and(|text| text.contains("deactivated"));
    has_type(error, "accountDoesNotExist") || has_type(error, "unauthorized") && is_deactivated
}

/// The challenge's own error, which is more specific than the order's.
async fn challenge_error(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let state = authorization.refresh().await.ok()?;
    state.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(ToString::to_string)
}

/// A certificate signing request in DER, for a key in PEM.
fn signing_request(name: &str, key: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key)?)?.der().to_vec())
}
