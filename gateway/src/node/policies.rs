//! Loading of the endpoint policies, at startup and on reload.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use piko_net::tls::ServerTls;
use piko_store::StoreHandle;
use prometheus::Registry;

use super::error::StartError;
use crate::cluster::trust::ClusterKey;
use crate::config::ProxyConfig;
use crate::policy::set::{PolicyLoader, PolicySet};

pub(super) struct Policies {
    loader: PolicyLoader,
    current: ArcSwapOption<PolicySet>,
    /// The proxy port's TLS.
    tls: Option<ServerTls>,
}

impl Policies {
    /// Without a cluster key, login sessions are valid only on this node and until it restarts.
    pub(super) fn new(
        key: Option<&ClusterKey>,
        store: Arc<StoreHandle>,
        registry: &Registry,
        tls: Option<ServerTls>,
    ) -> Policies {
        let session_key = key.map_or_else(rand::random, |key| key.key("login sessions", &[]));
        Policies {
            loader: PolicyLoader::new(session_key, store, registry),
            current: ArcSwapOption::empty(),
            tls,
        }
    }

    /// Compiles the policies and reads their files. Nothing changes until [`Policies::activate`].
    pub(super) fn load(&self, config: &ProxyConfig) -> Result<Arc<PolicySet>, StartError> {
        let loaded = self.loader.load(config, self.current.load().as_deref());
        loaded
            .map(Arc::new)
            .map_err(|invalid| StartError::Setting(format!("{}: {}", invalid.key, invalid.message)))
    }

    pub(super) fn activate(&self, set: Arc<PolicySet>) {
        self.tls.iter().for_each(|tls| tls.request_client_certs(set.wants_client_certs));
        self.current.store(Some(set));
    }
}
