//! The key sets and CAs that a reload reads again. The node also watches them, but ignores a version that it cannot
//! use. A reload must not do so silently, since the operator may have just removed a leaked key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use piko_auth::{FetchError, FetchedKeys, Jwks, KeySetError};
use piko_net::tls::{RootCas, ServerTls, TlsError};
use tokio::time::timeout;

use super::error::StartError;
use crate::snapshot::Guards;

/// How long a reload waits for a key server.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of key sets that one reload warns about. Each tenant may have its own set.
const MAX_WARNINGS: usize = 20;

/// The CAs and key sets that have been read, but are not in effect yet.
pub(super) struct TrustFiles<'a> {
    ports: &'a [(&'static str, ServerTls)],
    peer_roots: Option<&'a RootCas>,
    fetched: Vec<(Arc<Jwks>, FetchedKeys)>,
    /// The key sets that this reload has not fetched. Their refresh tasks are told to fetch them.
    missing: Vec<Arc<Jwks>>,
    warnings: Vec<String>,
}

impl<'a> TrustFiles<'a> {
    /// Reads the client CAs of `ports`, the CAs that verify other nodes, and the key sets of `guards`.
    ///
    /// # Errors
    /// Returns an error if a file is unusable, or if a port's key server publishes no usable key. Any other failure of
    /// a server is only a warning, because neither an outage nor a tenant's server may block every reload.
    pub(super) async fn read(
        ports: &'a [(&'static str, ServerTls)],
        peer_roots: Option<&'a RootCas>,
        guards: &Guards,
    ) -> Result<TrustFiles<'a>, StartError> {
        for (port, tls) in ports {
            tls.check_client_cas()
                .map_err(|error| unusable_cas(&format!("client_cas of the {port} port"), &error))?;
        }
        if let Some(roots) = peer_roots {
            roots.check().map_err(|error| unusable_cas("cluster.peer.tls.client.root_cas", &error))?;
        }

        // A set without keys admits nobody, so it has nothing to withdraw.
        let (in_use, missing): (Vec<_>, Vec<_>) =
            guards.key_sets().into_iter().partition(|set| set.check().is_ok());
        let results = join_all(in_use.iter().map(|set| fetch(set))).await;
        let mut files = TrustFiles { ports, peer_roots, fetched: Vec::new(), missing, warnings: Vec::new() };
        for (set, result) in in_use.into_iter().zip(results) {
            match result {
                Ok(keys) => files.fetched.push((set, keys)),
                Err(error) => files.note_failure(set, &error, guards)?,
            }
        }
        Ok(files)
    }

    /// Puts the CAs and keys into effect, and returns a warning for each key set that keeps its previous keys. The
    /// caller starts the recheck of open connections.
    pub(super) fn apply(self) -> Vec<String> {
        for (_, tls) in self.ports {
            tls.reload_client_cas();
        }
        if let Some(roots) = self.peer_roots {
            roots.reload();
        }
        for (set, keys) in self.fetched {
            set.install(keys);
        }
        for set in self.missing {
            set.renew();
        }
        self.warnings
    }

    /// Records a failed fetch as a warning, or returns an error if it must fail the reload.
    fn note_failure(
        &mut self,
        set: Arc<Jwks>,
        error: &FetchError,
        guards: &Guards,
    ) -> Result<(), StartError> {
        let problem = format!("auth.jwks: {}: {error}. Its previous keys stay valid", set.name());
        let is_emptied = matches!(error, FetchError::Invalid(KeySetError::NoUsableKey { .. }));
        if set.is_file() || (is_emptied && is_used_by_port(&set, guards)) {
            return Err(StartError::Setting(format!(
                "{problem} until the set has a usable key; to remove the last key, replace it with another"
            )));
        }
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.push(format!("{problem} until a fetch succeeds, or for `stale_ttl`"));
        }
        self.missing.push(set);
        Ok(())
    }
}

fn unusable_cas(setting: &str, error: &TlsError) -> StartError {
    StartError::Setting(format!(
        "{setting} is unusable, so its previous CAs stay trusted (to remove the last CA, replace it with another): {error}"
    ))
}

async fn fetch(set: &Jwks) -> Result<FetchedKeys, FetchError> {
    let timed_out = |_| FetchError::Unavailable(format!("no complete response within {FETCH_TIMEOUT:?}"));
    timeout(FETCH_TIMEOUT, set.fetch()).await.map_err(timed_out)?
}

/// Returns whether a port uses the set, as opposed to only a tenant.
fn is_used_by_port(set: &Arc<Jwks>, guards: &Guards) -> bool {
    let ports = [&guards.clients, &guards.agents, &guards.operators];
    ports.into_iter().filter_map(|guard| guard.shared_key_set()).any(|shared| Arc::ptr_eq(&shared, set))
}
