//! The handle through which a node runs and inspects its certificates.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use piko_net::tls::ServerTls;
use prometheus::Registry;
use tracing::warn;

use super::authority::Authority;
use super::challenges::Challenges;
use super::names::Names;
use super::orders::Orders;
use super::redirect::Redirect;
use super::replicate::AcmeState;
use super::scheduler::Scheduler;
use super::seal::Sealer;
use super::status::{self, CertificateStatus};
use super::store::Store;
use crate::cluster::Table;
use crate::cluster::trust::ClusterKey;
use crate::config::{ProxyConfig, PublicUrl};
use crate::events::Events;
use crate::metrics::CertificateMetrics;
use crate::replicated::anti_entropy::Replicator;
use crate::replicated::peers::LinkedPeers;
use crate::replicated::reservations::Reservations;
use crate::route::Links;
use crate::runtime::data_dir::DataDir;
use crate::runtime::tasks::Tasks;

/// The part of the setup that can fail, done before any port opens.
pub(crate) struct PreparedCertificates {
    tls: Option<ServerTls>,
    acme: Option<(Authority, Store)>,
    sealer: Option<Sealer>,
}

/// The node components that certificates use.
pub(crate) struct CertificateParts {
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) table: Arc<Table>,
    pub(crate) links: Arc<Links>,
    pub(crate) events: Events,
    pub(crate) registry: Registry,
    /// The socket of `proxy.redirect_bind_addr`.
    pub(crate) redirect: Option<TcpListener>,
    /// The bound number of the proxy port.
    pub(crate) proxy_port: u16,
}

/// The certificates of the proxy port.
pub(crate) struct Certificates {
    tls: Option<ServerTls>,
    acme: Option<Arc<Scheduler>>,
    redirect: Arc<Redirect>,
    proxy_port: u16,
    metrics: CertificateMetrics,
}

impl PreparedCertificates {
    /// Loads the stored certificates into `tls`. An error message starts with its configuration key.
    pub(crate) fn load(
        config: &ProxyConfig,
        tls: Option<ServerTls>,
        data_dir: Option<&DataDir>,
        key: Option<&ClusterKey>,
    ) -> Result<PreparedCertificates, String> {
        let (sealer, mut acme) = (key.map(Sealer::new), None);
        if let Some(tls) = tls.clone().filter(|_| config.acme.is_enabled()) {
            let data_dir = data_dir.ok_or("proxy.acme.email: needs data_dir")?;
            let authority =
                Authority::new(&config.acme).map_err(|error| format!("proxy.acme.tls: {error}"))?;
            let store = Store::load(data_dir, tls, sealer.clone(), config.acme.directory.clone());
            acme = Some((authority, store.map_err(|error| error.to_string())?));
        }
        Ok(PreparedCertificates { tls, acme, sealer })
    }

    /// Starts the redirect port and the scheduler. Nothing is ordered before [`Certificates::catch_up`].
    pub(crate) fn start(
        self,
        config: &ProxyConfig,
        parts: CertificateParts,
        tasks: &Tasks,
    ) -> io::Result<Arc<Certificates>> {
        let PreparedCertificates { tls, acme, sealer } = self;
        let CertificateParts { reservations, table, links, events, registry, redirect: listener, proxy_port } =
            parts;
        let metrics = CertificateMetrics::new(&registry);
        let acme = acme.zip(tls.clone()).map(|((authority, store), tls)| {
            let names = Names::new(config, reservations, table.clone(), tls.clone());
            let (store, challenges) = (Arc::new(store), Arc::new(Challenges::new(tls)));
            let (peers, is_shared) = (Arc::new(LinkedPeers { table, links }), sealer.is_some());
            let state = Arc::new(AcmeState { store, challenges, orders: Orders::default(), sealer });
            Arc::new(Scheduler {
                authority,
                cluster: Replicator::new(state, peers, is_shared),
                wanted: ArcSwap::from_pointee(names.current()),
                names,
                challenge_types: config.acme.challenge_order(config.redirect_bind_addr.is_some()),
                joined: AtomicBool::new(false),
                events,
                results: metrics.orders.clone(),
            })
        });
        let redirect = Arc::new(Redirect {
            https_port: AtomicU16::new(https_port(config, proxy_port)),
            challenges: acme.as_ref().map(|acme| acme.cluster.local.challenges.clone()),
        });
        if let Some(listener) = listener {
            tasks.spawn(redirect.clone().start(listener, tasks.stop.clone())?);
        }
        if let Some(scheduler) = acme.clone() {
            for result in ["issued", "failed"] {
                metrics.orders.with_label_values(&[result]).inc_by(0);
            }
            tasks.spawn(scheduler.cluster.clone().run(tasks.stop.clone()));
            let stop = tasks.stop.clone();
            tasks.spawn(async move {
                stop.run_until_cancelled(scheduler.run()).await;
            });
        }
        Ok(Arc::new(Certificates { tls, acme, redirect, proxy_port, metrics }))
    }
}

impl Certificates {
    /// Fetches what this node missed while it was down, and then allows orders. Call it after joining the cluster.
    pub(crate) async fn catch_up(&self) {
        let Some(acme) = &self.acme else { return };
        if !acme.cluster.is_enabled && !acme.cluster.peers.active().is_empty() {
            warn!(
                "nodes share certificates and challenges only with cluster.secret; each node will order its own"
            );
        }
        acme.cluster.survey().await;
        acme.joined.store(true, Relaxed);
    }

    /// Applies new domains and a new public URL.
    pub(crate) fn reload(&self, config: &ProxyConfig) {
        self.redirect.https_port.store(https_port(config, self.proxy_port), Relaxed);
        if let Some(acme) = &self.acme {
            acme.names.reload(config);
        }
    }

    /// The certificates from files, then those from ACME.
    pub(crate) fn status(&self) -> Vec<CertificateStatus> {
        let mut all = self.tls.as_ref().map(status::of_files).unwrap_or_default();
        all.extend(self.acme.as_deref().map(status::of_acme).unwrap_or_default());
        all
    }

    /// Updates the metrics for a scrape.
    pub(crate) fn update_metrics(&self) {
        self.metrics.set_expiry(self.status().iter().filter_map(|entry| entry.needed_until).min());
    }

    /// Handles another node's query about certificates. Returns `None` for any other peer request.
    pub(crate) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        self.acme.as_ref()?.cluster.handle_peer_request(method, path, query).await
    }
}

/// The port that clients use for HTTPS.
fn https_port(config: &ProxyConfig, proxy_port: u16) -> u16 {
    PublicUrl::parse(&config.public_url).ok().flatten().and_then(|url| url.https_port()).unwrap_or(proxy_port)
}
