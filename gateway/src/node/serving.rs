//! The last phases of [`Node::start`](super::Node::start): starting the ports, and the reloader that updates them.

use std::net::TcpListener;
use std::sync::Arc;

use piko_tunnel::Settings;
use tokio::sync::{Mutex, mpsc};

use super::error::StartError;
use super::polling;
use super::ports::Ports;
use super::reloader::Reloader;
use super::services::Services;
use super::shared::Shared;
use super::shutdown::TrafficParts;
use super::startup::{Compiled, Startup};
use crate::admin::{self, Admin, AdminCommand};
use crate::cluster::Cluster;
use crate::cluster::trust::ClusterKey;
use crate::dynamic::Publisher;
use crate::events::Handover;
use crate::metrics::ConfigMetrics;
use crate::runtime::phase::Lifecycle;
use crate::runtime::tasks::Tasks;
use crate::runtime::tls::Acceptor;
use crate::upstream::UpstreamOptions;

impl Startup {
    /// Starts the watchdog, and collects the components that the admin port and peer queries use.
    pub(super) fn build_admin_state(
        &self,
        services: Services,
        commands: mpsc::Sender<AdminCommand>,
        cluster: &Cluster,
        shared: &Shared,
        background: &Tasks,
    ) -> Arc<admin::State> {
        let lifecycle = Arc::new(Lifecycle::new());
        let watchdog = shared.watchdog(background, cluster.heartbeat());
        let hosts = admin::Hosts::new(&self.config.admin.allowed_hosts, &self.config.admin.advertise_addr);
        Arc::new(admin::State {
            table: cluster.table(),
            registry: shared.routing.registry.clone(),
            metrics: shared.metrics.clone(),
            workers: shared.workers.clone(),
            certificates: self.tls.certificates(),
            proxy_certificates: services.certificates,
            plugins: shared.plugins.clone(),
            lifecycle: lifecycle.clone(),
            tunnels: Arc::default(),
            revocations: services.replicators.revocations,
            reservations: services.replicators.reservations,
            successions: services.replicators.successions,
            links_authenticated: self.key.is_some(),
            watchdog,
            hosts,
            snapshot: shared.snapshot.clone(),
            commands,
            last_reload: Default::default(),
            links: shared.routing.links.clone(),
            events: shared.events.clone(),
            subscribers: admin::Subscribers::default(),
            history: admin::History::default(),
            query_lock: Mutex::default(),
            gossip_addr: cluster.gossip_addr(),
            dynamic: services.dynamic,
            digest_key: self.key.as_ref().map(|key| key.key("policy digest", &[])),
            secret_id: self.key.as_ref().map(ClusterKey::id),
            accepted_secret_id: self.accepted_key().map(ClusterKey::id),
            config_metrics: ConfigMetrics::new(&shared.metrics.registry()),
            explainer: shared.explainer(lifecycle.watch()),
        })
    }

    /// Starts to serve the admin and peer ports, and sets up the upstream and proxy ports, which do not listen yet.
    pub(super) fn start_ports(
        &self,
        admin_listener: TcpListener,
        peer_listener: TcpListener,
        state: &Arc<admin::State>,
        shared: &Shared,
    ) -> Result<(Admin, TrafficParts), StartError> {
        let ports = Ports::new(&self.config, &shared.metrics.ports, &self.tls);
        let admin_tls = Acceptor::new(self.tls.admin.as_ref())?;
        let admin = Admin::start(admin_listener, ports.admin, admin_tls, state.clone())?;

        let handover = Handover {
            events: shared.events.clone(),
            table: shared.routing.table.clone(),
            links: shared.routing.links.clone(),
            links_authenticated: state.links_authenticated,
        };
        let peer = shared.peer(peer_listener, ports.peer, state.clone(), handover.clone())?;

        let upstream = shared.upstream(ports.upstream, self.upstream_options(state, shared)?);

        let lifecycle = state.lifecycle.clone();
        let proxy =
            shared.proxy(ports.proxy, self.revocations.clone(), &self.tls, &upstream, lifecycle.watch())?;

        let plugins = shared.plugins.clone();
        Ok((admin, TrafficParts { proxy, upstream, peer, lifecycle, plugins, handover }))
    }

    fn upstream_options(&self, state: &admin::State, shared: &Shared) -> Result<UpstreamOptions, StartError> {
        let config = &self.config;
        Ok(UpstreamOptions {
            node_id: shared.routing.table.local_id(),
            tunnel: Settings { moved: shared.metrics.targets.moved.clone(), ..shared.settings.clone() },
            tls: Acceptor::new(self.tls.upstream.as_ref())?,
            tunnels: state.tunnels.clone(),
            dynamic: state.dynamic.clone(),
            revocations: self.revocations.clone(),
            reservations: shared.reservations.clone(),
            certificates: Some(state.proxy_certificates.clone()),
            rebalance: config.upstream.rebalance.clone(),
            workers: shared.workers.clone(),
            max_endpoints: config.cluster.max_endpoints_per_node,
            per_tenant: config.cluster.max_endpoints_per_tenant(),
            traces: shared.traces.is_on(),
            grace_period: config.grace_period.into(),
        })
    }

    /// Builds the reloader, and starts the tasks that call it when a tenant's ID changes hands or the dynamic document
    /// changes.
    pub(super) async fn start_reloader(
        self,
        compiled: Compiled,
        traffic: &TrafficParts,
        state: &Arc<admin::State>,
        shared: &Shared,
        background: &Tasks,
    ) -> Arc<Reloader> {
        let reloader = Arc::new(Reloader {
            compiler: Mutex::new(compiled.compiler),
            started_with: self.config,
            deletions: self.deletions,
            shared_keys: self.shared_keys,
            admin: state.clone(),
            router: shared.routing.router.clone(),
            store: compiled.store,
            proxy_tls: self.tls.proxy,
            peer_roots: self.tls.peer_roots,
            background: background.clone(),
            ports: [traffic.upstream.reloader(), traffic.proxy.reloader()],
        });

        reloader.apply_successions().await;
        background.spawn_until_stopped(reloader.follow_successions());
        if let Some(dynamic) = state.dynamic.clone() {
            let publisher = Arc::downgrade(&(reloader.clone() as Arc<dyn Publisher>));
            background.spawn_until_stopped(polling::run(dynamic, publisher, shared.snapshot.clone()));
        }
        reloader
    }
}
