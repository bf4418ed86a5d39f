//! The authorization of a tunnel, which lasts until its token expires or its access is withdrawn. The agent may replace
//! the token.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use piko_auth::{AdmittedRequest, Claims, Denied, Guard};
use piko_net::tls::VerifiedClient;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::Role;
use piko_tunnel::resume::handshake::INSTANCE;
use piko_wire::{EndpointKey, TENANT_ID, TenantId};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::runtime::recheck::Holder;
use crate::snapshot::Current;
use crate::tenants::{TenantVersion, Tenants};
use crate::upstream::timer::sleep;
use crate::withdrawal::{AdmittedToken, Credentials, Withdrawal};

/// How long before token expiry an agent is asked to reconnect. In-flight requests have this long to finish.
const RENEWED_BEFORE: Duration = Duration::from_secs(30);
/// With less notice than this, reconnecting is not worthwhile.
const MIN_NOTICE: Duration = Duration::from_millis(500);
/// The minimum time between a tunnel's renewals. Each costs a signature check and a pass over its listeners.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// What an agent's current token grants.
pub(crate) struct Grant {
    /// The tunnel's tenant, which never changes. `None` is the default tenant.
    pub(crate) tenant: Option<TenantId>,
    /// The current token, which a renewal replaces. An open port has none.
    token: Option<watch::Sender<Token>>,
    /// The client certificate of the handshake. A port without `client_cas` has none.
    certificate: Option<Arc<VerifiedClient>>,
    /// The result of [`Grant::ended`], kept so that a later call returns the same reason at once.
    end: OnceLock<TokenEnd>,
}

/// Why a token no longer authorizes its tunnel.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum TokenEnd {
    Expired,
    Revoked,
    TenantGone,
    KeyRemoved,
    ClientCaRemoved,
}

impl TokenEnd {
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            TokenEnd::Expired => "token expired",
            TokenEnd::Revoked => "token revoked",
            TokenEnd::TenantGone => "tenant deleted or its key removed",
            TokenEnd::KeyRemoved => "token's key, issuer or audience removed",
            TokenEnd::ClientCaRemoved => "client CA removed",
        }
    }
}

#[derive(Clone)]
struct Token {
    claims: Arc<Claims>,
    /// The tenant's version at the time of the handshake.
    tenant_version: TenantVersion,
    /// Whether the handshake named the tenant, which selects the keys.
    names_tenant: bool,
    /// Whether the agent's last renewal was accepted, so that it need not reconnect for the next token.
    renews_in_place: bool,
    /// The earliest time at which another renewal is verified.
    next_renewal: Instant,
}

impl Grant {
    pub(crate) fn new(admitted: AdmittedRequest, handshake: &HeaderMap, tenants: &Tenants) -> Grant {
        let token = admitted.claims.map(|claims| {
            watch::Sender::new(Token {
                claims: Arc::from(claims),
                tenant_version: tenants.version(admitted.tenant.as_ref()),
                names_tenant: handshake.contains_key(TENANT_ID),
                renews_in_place: false,
                next_renewal: Instant::now(),
            })
        });
        Grant { tenant: admitted.tenant, token, certificate: None, end: OnceLock::new() }
    }

    /// Adds the handshake's client certificate, so that the grant also ends when that is no longer trusted.
    pub(crate) fn with_certificate_of<B>(self, handshake: &http::Request<B>) -> Grant {
        Grant { certificate: handshake.extensions().get().cloned(), ..self }
    }

    /// Returns the claims of the current token, or `None` on an open port.
    pub(crate) fn claims(&self) -> Option<Arc<Claims>> {
        self.token.as_ref().map(|token| token.borrow().claims.clone())
    }

    /// Returns a digest of the tenant and the subject, which is the same on every node.
    pub(crate) fn principal(&self) -> String {
        let claims = self.claims();
        let subject = claims.as_ref().map(|claims| [claims.json().get("sub")]);
        let principal = serde_json::json!([self.tenant.as_ref().map(TenantId::as_str), subject]);
        hex::encode(Sha256::digest(principal.to_string()))
    }

    /// Returns the name that the agent keeps across restarts, hashed with its principal so that nobody else can claim
    /// it.
    pub(crate) fn instance(&self, handshake: &HeaderMap) -> Option<[u8; 16]> {
        let name = handshake.get(INSTANCE)?;
        let digest = Sha256::new().chain_update(self.principal()).chain_update(name).finalize();
        digest.first_chunk().copied()
    }

    /// Waits until the handshake's token or certificate is withdrawn, for a connection that resumes a tunnel.
    pub(crate) async fn withdrawn(&self, snapshot: &Current, revocations: &Revocations) {
        let token = self.token.as_ref().map(|token| token.borrow().clone());
        self.credentials(token.as_ref()).uncounted().withdrawn(snapshot, revocations).await;
    }

    /// Returns whether the agent may listen on this endpoint.
    pub(crate) fn permits(&self, key: &EndpointKey) -> bool {
        self.claims().map_or(key.tenant == self.tenant, |claims| claims.permits(key))
    }

    /// Verifies a replacement token as the handshake would.
    pub(crate) async fn verify(&self, guard: &Guard, replacement: &str) -> Result<Claims, Denied> {
        let current = self.token.as_ref().ok_or(Denied::Invalid)?.borrow().clone();
        if current.next_renewal > Instant::now() {
            sleep_until(current.next_renewal).await;
        }

        let value = |text: &str| HeaderValue::from_str(text).map_err(|_| Denied::Invalid);
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value(&format!("Bearer {replacement}"))?);
        if let Some(tenant) = &self.tenant
            && current.names_tenant
        {
            headers.insert(TENANT_ID, value(tenant.as_str())?);
        }

        let admitted = guard.admit(&headers, None).await?;
        if admitted.tenant != self.tenant {
            return Err(Denied::UnknownTenant);
        }
        admitted.claims.map(|claims| *claims).ok_or(Denied::Invalid)
    }

    /// Replaces the token's claims with those of an accepted renewal.
    pub(crate) fn accept_renewal(&self, claims: Claims) {
        let Some(token) = &self.token else { return };
        token.send_modify(|token| {
            token.next_renewal = Instant::now() + RENEWAL_INTERVAL;
            token.renews_in_place = true;
            token.claims = Arc::new(claims);
        });
    }

    /// Records a refused renewal. The previous token still applies, and the agent is asked to reconnect before it
    /// expires.
    pub(crate) fn refuse_renewal(&self) {
        let Some(token) = &self.token else { return };
        token.send_modify(|token| {
            token.next_renewal = Instant::now() + RENEWAL_INTERVAL;
            token.renews_in_place = false;
        });
    }

    /// Waits until the tunnel has to close, and returns the reason. If `line` is given, it is drained shortly before
    /// the token expires, so that the agent reconnects in time.
    pub(crate) async fn ended(
        &self,
        snapshot: &Current,
        revocations: &Revocations,
        line: Option<&Line>,
    ) -> TokenEnd {
        if let Some(end) = self.end.get() {
            return *end;
        }
        // The futures are boxed, because inline they would enlarge every idle tunnel.
        let end = match (&self.token, &self.certificate) {
            (Some(token), _) => Box::pin(self.follow(token.subscribe(), snapshot, revocations, line)).await,
            (None, Some(_)) => {
                Box::pin(async { self.credentials(None).withdrawn(snapshot, revocations).await }).await;
                TokenEnd::ClientCaRemoved
            }
            (None, None) => std::future::pending().await,
        };
        *self.end.get_or_init(|| end)
    }

    /// Releases the tenant's hosts and ports if the grant ended because the tenant is gone. Call it once the tunnel's
    /// listeners are closed.
    pub(crate) fn release_reservations(&self, reservations: &Arc<Reservations>) {
        if self.end.get() == Some(&TokenEnd::TenantGone) {
            reservations.release(|id| Some(id) == self.tenant.as_ref());
        }
    }

    /// Waits until the token expires or is withdrawn. Each renewal restarts the wait with the new token.
    async fn follow(
        &self,
        mut tokens: watch::Receiver<Token>,
        snapshot: &Current,
        revocations: &Revocations,
        line: Option<&Line>,
    ) -> TokenEnd {
        loop {
            let token = tokens.borrow_and_update().clone();
            let credentials = self.credentials(Some(&token));
            return tokio::select! {
                biased;
                Ok(()) = tokens.changed() => continue,
                withdrawal = credentials.withdrawn(snapshot, revocations) => {
                    self.classify(withdrawal, &token, snapshot, revocations)
                }
                () = expiry(&token, line) => TokenEnd::Expired,
            };
        }
    }

    fn credentials<'a>(&'a self, token: Option<&'a Token>) -> Credentials<'a> {
        let token = token.map(|token| AdmittedToken {
            claims: &token.claims,
            tenant: self.tenant.as_ref(),
            tenant_version: token.tenant_version,
        });
        Credentials::new(Holder::Agent, token, self.certificate.as_deref())
    }

    /// Returns the reason to report for a withdrawal. A tenant's deletion may show only as a revocation, or as the
    /// different keys of the next tenant with the same ID.
    fn classify(
        &self,
        withdrawal: Withdrawal,
        token: &Token,
        snapshot: &Current,
        revocations: &Revocations,
    ) -> TokenEnd {
        let tenant = self.tenant.as_ref();
        let is_deleted =
            tenant.is_some_and(|id| revocations.current().is_of_deleted_tenant(&token.claims, id));
        let has_other_keys =
            token.tenant_version.has_other_agent_keys_in(snapshot.load().guards.tenants.version(tenant));
        match withdrawal {
            Withdrawal::TenantDeleted => TokenEnd::TenantGone,
            Withdrawal::Revoked if is_deleted => TokenEnd::TenantGone,
            Withdrawal::Revoked => TokenEnd::Revoked,
            Withdrawal::KeyRemoved if has_other_keys => TokenEnd::TenantGone,
            Withdrawal::KeyRemoved => TokenEnd::KeyRemoved,
            Withdrawal::ClientCaRemoved | Withdrawal::RemovedFromPolicy => TokenEnd::ClientCaRemoved,
        }
    }
}

/// Waits until the token expires, if expiry closes its tunnel. Unless the agent renews in place, drains `line` shortly
/// before, so that it reconnects. An agent that reuses the token is asked again after three quarters of the remaining
/// time, a few times at most.
async fn expiry(token: &Token, line: Option<&Line>) {
    let Some(remaining) = token.claims.remaining() else { return std::future::pending().await };
    if remaining.is_zero() {
        return;
    }
    let early = RENEWED_BEFORE.min(remaining / 4);
    sleep(remaining - early).await;
    if early >= MIN_NOTICE
        && !token.renews_in_place
        && let Some(line) = line
    {
        line.advance(Role::Leaving);
    }
    sleep(early).await;
}
