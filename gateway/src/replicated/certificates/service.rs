//! The handle through which a node runs and inspects its certificates.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, Ordering::Relaxed};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use piko_net::tls::ServerTls;
use prometheus::Registry;
use tracing::warn;

use super::authority::{Authority, Registrar};
use super::availability::Lookup;
use super::challenges::Challenges;
use super::names::{CurrentPolicies, Names};
use super::orders::Orders;
use super::record::now;
use super::redirect::Redirect;
use super::renewal::RenewalInfo;
use super::replicate::AcmeState;
use super::scheduler::{Scheduler, Trigger};
use super::source::{CertificateSource, PreparedCertificates};
use super::status::{self, CertificateStatus};
use super::store::Store;
use crate::cluster::Table;
use crate::config::{ProxyConfig, PublicUrl, certificate_name};
use crate::events::Events;
use crate::metrics::CertificateMetrics;
use crate::replicated::anti_entropy::Replicator;
use crate::replicated::peers::LinkedPeers;
use crate::replicated::reservations::Reservations;
use crate::route::Links;
use crate::runtime::tasks::Tasks;

/// The node components that certificates use.
pub(crate) struct CertificateParts {
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) table: Arc<Table>,
    pub(crate) policies: CurrentPolicies,
    pub(crate) links: Arc<Links>,
    pub(crate) events: Events,
    pub(crate) registry: Registry,
    /// The bound number of the proxy port.
    pub(crate) proxy_port: u16,
}

/// The certificates of the proxy port.
pub(crate) struct Certificates {
    source: CertificateSource,
    parts: CertificateParts,
    acme: ArcSwapOption<Scheduler>,
    redirect: Arc<Redirect>,
    joined: Arc<AtomicBool>,
    /// Whether the last reload's `proxy.certificates` and `proxy.acme` need a restart.
    needs_restart: AtomicBool,
    metrics: CertificateMetrics,
}

impl Certificates {
    /// Call [`Certificates::apply`] next.
    pub(crate) fn new(source: CertificateSource, parts: CertificateParts) -> Arc<Certificates> {
        let redirect = Arc::new(Redirect {
            https_port: AtomicU16::new(parts.proxy_port),
            challenges: ArcSwapOption::empty(),
        });
        Arc::new(Certificates {
            metrics: CertificateMetrics::new(&parts.registry),
            source,
            parts,
            acme: ArcSwapOption::empty(),
            redirect,
            joined: Arc::default(),
            needs_restart: AtomicBool::new(false),
        })
    }

    /// Serves the redirect port.
    pub(crate) fn listen(&self, listener: TcpListener, tasks: &Tasks) -> io::Result<()> {
        tasks.spawn(self.redirect.clone().start(listener, tasks.stop.clone())?);
        Ok(())
    }

    /// Reads what a reload needs, and changes nothing.
    pub(crate) fn prepare(&self, config: &ProxyConfig) -> Result<PreparedCertificates, String> {
        self.source.reload(config, self.acme.load().is_some())
    }

    /// Applies a configuration. Nothing is ordered before [`Certificates::allow_orders`].
    pub(crate) fn apply(&self, config: &ProxyConfig, prepared: PreparedCertificates, tasks: &Tasks) {
        self.redirect.https_port.store(https_port(config, self.parts.proxy_port), Relaxed);
        self.needs_restart.store(prepared.needs_restart, Relaxed);
        if prepared.needs_restart {
            return;
        }
        let Some(tls) = &self.source.tls else { return };
        if let Some(files) = prepared.files {
            tls.replace_files(files);
        }
        let names = Names::new(
            config,
            &self.parts.reservations,
            &self.parts.table,
            &self.parts.policies,
            tls.clone(),
        );
        match (prepared.authority, prepared.stored, self.acme.load_full()) {
            (Some(authority), _, Some(running)) => {
                running.authority.store(Arc::new(authority));
                running.names.store(Arc::new(names));
                running.apply_settings(Trigger::Reload);
            }
            (Some(authority), Some(stored), None) => self.start_acme(authority, names, stored, tls, tasks),
            (None, _, Some(running)) => {
                running.stop.cancel();
                running.cluster.local.store.serve_on(None);
                self.redirect.challenges.store(None);
                self.acme.store(None);
            }
            _ => {}
        }
    }

    /// Follows a change of the tenants' domains.
    pub(crate) fn set_names(&self, config: &ProxyConfig) {
        let Some(tls) = &self.source.tls else { return };
        let Some(running) = self.acme.load_full() else { return };
        running.names.store(Arc::new(Names::new(
            config,
            &self.parts.reservations,
            &self.parts.table,
            &self.parts.policies,
            tls.clone(),
        )));
    }

    fn start_acme(
        &self,
        authority: Authority,
        names: Names,
        (store, orders): (Store, Arc<Orders>),
        tls: &ServerTls,
        tasks: &Tasks,
    ) {
        store.serve_on(Some(tls.clone()));
        let challenges = Arc::new(Challenges::new(tls.clone()));
        let sealers = self.source.sealers.clone();
        self.redirect.challenges.store(Some(challenges.clone()));
        let peers =
            Arc::new(LinkedPeers { table: self.parts.table.clone(), links: self.parts.links.clone() });
        let is_shared = sealers.current.is_some();
        let store = Arc::new(store);
        let registrar = Registrar::default();
        let state =
            AcmeState { store, challenges, orders, registrar, editing_dns: Default::default(), sealers };
        let scheduler = Arc::new(Scheduler {
            authority: ArcSwap::from_pointee(authority),
            names: ArcSwap::from_pointee(names),
            selection: ArcSwap::default(),
            over_budget: ArcSwap::default(),
            cluster: Replicator::enabled_if(is_shared, Arc::new(state), peers),
            renewal_info: RenewalInfo::default(),
            joined: self.joined.clone(),
            retried_at: AtomicI64::new(0),
            events: self.parts.events.clone(),
            results: self.metrics.orders.clone(),
            stop: tasks.stop.child_token(),
        });
        for result in ["issued", "failed"] {
            self.metrics.orders.with_label_values(&[result]).inc_by(0);
        }
        scheduler.apply_settings(Trigger::Start);
        tasks.spawn(scheduler.cluster.clone().run(scheduler.stop.clone()));
        tasks.spawn(scheduler.clone().run());
        self.acme.store(Some(scheduler));
    }

    /// Fetches what this node missed while it was down. Call it after joining the cluster.
    pub(crate) async fn catch_up(&self) {
        if let Some(acme) = self.acme.load_full() {
            if !acme.cluster.is_enabled && !acme.cluster.peers.active().is_empty() {
                warn!(
                    "nodes share certificates and challenges only with cluster.secret; each node will order its own"
                );
            }
            acme.cluster.survey().await;
        }
    }

    /// Call it once the node has caught up, and its ports can serve challenges.
    pub(crate) fn allow_orders(&self) {
        self.joined.store(true, Relaxed);
    }

    /// Whether the last reload could not apply a configuration key, although it is reloadable.
    pub(crate) fn needs_restart(&self, key: &str) -> bool {
        self.needs_restart.load(Relaxed) && (key == "proxy.certificates" || key.starts_with("proxy.acme"))
    }

    /// Requests a renewal, and returns the certificate's status. Returns `None` for a name that is not ordered.
    pub(crate) async fn renew(&self, name: &str) -> Option<CertificateStatus> {
        let acme = self.acme.load_full()?;
        let name = certificate_name(name)?;
        // Before the order starts, so that the caller can tell its result from the current state.
        let current = status::of_acme(&acme).into_iter().find(|entry| entry.name == name)?;
        let is_accepted = acme.renew(&name).await;
        is_accepted.then(|| current.due_at(acme.due_at(&name, &acme.paused_domains())))
    }

    /// The certificates from files, then those from ACME.
    pub(crate) fn status(&self) -> Vec<CertificateStatus> {
        let mut all = self.source.tls.as_ref().map(status::of_files).unwrap_or_default();
        all.extend(self.acme.load().as_deref().map(status::of_acme).unwrap_or_default());
        all
    }

    /// Looks up the certificates of hosts. `None` without ACME.
    pub(crate) fn lookup(&self) -> Option<Lookup> {
        Some(Lookup { scheduler: self.acme.load_full()?, tls: self.source.tls.clone()?, paused: None })
    }

    /// Updates the metrics for a scrape, and returns the validity periods of the certificates in use.
    pub(crate) fn update_metrics(&self) -> Vec<std::ops::Range<i64>> {
        let needed: Vec<_> = self.status().into_iter().filter_map(|entry| entry.needed).collect();
        self.metrics.set_validity(&needed, now());
        needed
    }

    /// Handles another node's query about certificates. Returns `None` for any other peer request.
    pub(crate) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        self.acme.load_full()?.cluster.handle_peer_request(method, path, query).await
    }
}

/// The port that clients use for HTTPS.
fn https_port(config: &ProxyConfig, proxy_port: u16) -> u16 {
    PublicUrl::parse(&config.public_url).ok().flatten().and_then(|url| url.https_port()).unwrap_or(proxy_port)
}
