//! Public TCP and UDP ports, opened and closed to match the cluster's claims.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use piko_net::limiter::ConnState;
use piko_net::socket::BoundSocket;
use piko_net::udp::FlowTable;
use piko_net::{AcceptedConnection, LimiterConfig, Port, Reason, Rejections};
use piko_units::BindAddr;
use piko_wire::EndpointKey;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::app::App;
use super::descriptors::ClientDescriptors;
use super::port_owner::{self, PortOwner};
use super::udp::UdpPort;
use super::worker_balance::WorkerLoads;
use crate::config::{ProxyConfig, PublicPortsConfig};
use crate::metrics::Metrics;
use crate::names::PublicPort;
use crate::replicated::reservations::{PortBinder, PortErrors, ReservationTable, Reservations};
use crate::runtime::workers::{self, Workers};

/// The delay before another attempt to bind a port that is in use.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The configuration keys whose change reopens the ports.
#[derive(Clone, PartialEq)]
struct Settings {
    ports: PublicPortsConfig,
    bind_addr: BindAddr,
    address_share: f64,
}

impl Settings {
    fn of(config: &ProxyConfig) -> Settings {
        Settings {
            // The range is left out, so that changing it reopens no port.
            ports: PublicPortsConfig { range: String::new(), ..config.ports.clone() },
            bind_addr: config.bind_addr.clone(),
            address_share: config.connections.address_share,
        }
    }

    fn addr(&self, port: PublicPort) -> SocketAddr {
        self.ports.addr(&self.bind_addr, port.number)
    }

    fn limits(&self, max: u32) -> LimiterConfig {
        LimiterConfig { max: max as usize, address_share: self.address_share, reserve: 0 }
    }
}

/// A bound port, which stops accepting when it is dropped. Its open TCP connections continue.
struct OpenPort {
    owner: watch::Sender<PortOwner>,
    tcp: Option<Port>,
    closed: CancellationToken,
}

impl Drop for OpenPort {
    fn drop(&mut self) {
        self.closed.cancel();
        if let Some(tcp) = &self.tcp {
            tcp.close();
        }
    }
}

struct State {
    settings: Settings,
    open: HashMap<PublicPort, OpenPort>,
    /// The ports whose last bind failed, which has been logged.
    failed: PortErrors,
    /// Whether [`PublicPorts::listen`] has been called. Before that, ports are only checked for being free.
    is_listening: bool,
    is_closed: bool,
}

/// The node's public ports. A background task keeps the open ones in line with the reservation table.
pub(super) struct PublicPorts {
    descriptors: ClientDescriptors,
    apps: Arc<[Arc<App>]>,
    loads: Arc<WorkerLoads>,
    workers: Arc<Workers>,
    metrics: Arc<Metrics>,
    endpoint_grace: Duration,
    table: watch::Receiver<Arc<ReservationTable>>,
    state: Mutex<State>,
    /// The signal that `state` has changed, which wakes the background task.
    changed: Notify,
}

impl PublicPorts {
    /// Checks the ports of the configuration file, and follows the claims until [`PublicPorts::close`].
    pub(super) fn start(
        config: &ProxyConfig,
        reservations: &Reservations,
        descriptors: ClientDescriptors,
        apps: Arc<[Arc<App>]>,
        loads: Arc<WorkerLoads>,
        workers: Arc<Workers>,
        metrics: Arc<Metrics>,
    ) -> io::Result<Arc<PublicPorts>> {
        let state = State {
            settings: Settings::of(config),
            open: HashMap::new(),
            failed: PortErrors::new(),
            is_listening: false,
            is_closed: false,
        };
        descriptors.divide(config);
        let ports = PublicPorts {
            descriptors,
            apps,
            loads,
            workers,
            metrics,
            endpoint_grace: config.endpoint_grace.into(),
            table: reservations.subscribe(),
            state: Mutex::new(state),
            changed: Notify::new(),
        };
        let ports = Arc::new(ports);

        let table = reservations.subscribe();
        ports.reconcile()?;
        reservations.set_port_binder(Arc::<PublicPorts>::downgrade(&ports));
        tokio::spawn(ports.clone().follow_claims(table));
        Ok(ports)
    }

    /// Reconciles the ports after each change of the claims or the settings, and retries those that failed to open.
    async fn follow_claims(self: Arc<Self>, mut table: watch::Receiver<Arc<ReservationTable>>) {
        let mut is_incomplete = false;
        while !self.state.lock().is_closed {
            tokio::select! {
                changed = table.changed() => if changed.is_err() { return },
                () = self.changed.notified() => {}
                () = sleep(RETRY_INTERVAL), if is_incomplete => {}
            }
            is_incomplete = !self.sync().is_empty();
        }
    }

    /// Opens the claimed ports, now and from now on.
    pub(super) fn listen(&self) {
        self.state.lock().is_listening = true;
        // The background task retries a port that fails to open.
        let _ = self.reconcile();
        self.changed.notify_one();
    }

    /// Applies a new configuration. If the ports' settings have changed, the background task opens them anew.
    pub(super) fn reload(&self, config: &ProxyConfig) {
        self.descriptors.divide(config);
        let state = &mut *self.state.lock();
        let settings = Settings { bind_addr: state.settings.bind_addr.clone(), ..Settings::of(config) };
        if settings != state.settings {
            state.settings = settings;
            state.open.clear();
            self.changed.notify_one();
        }
        // The notification makes each UDP port check its flows against the new policies.
        for open in state.open.values() {
            open.owner.send_modify(|_| ());
        }
    }

    /// Stops accepting on every port, and ends the UDP flows.
    pub(super) fn close(&self) {
        let state = &mut *self.state.lock();
        state.is_closed = true;
        state.open.clear();
        self.changed.notify_one();
    }

    /// Checks that a file descriptor is left for another port of an agent.
    fn check_capacity(&self, state: &State) -> io::Result<()> {
        let max = self.descriptors.max_ports();
        if state.open.len() < max {
            return Ok(());
        }
        Err(io::Error::other(format!("its file descriptor limit allows {max} public ports")))
    }

    /// Opens the claimed ports and closes all others.
    ///
    /// # Errors
    /// If a port from the configuration could not be opened. The other ports have been reconciled anyway.
    fn reconcile(&self) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        // The table is read under the lock, or an older table could close a port that was just confirmed.
        let table = self.table.borrow().clone();
        let claimed: HashMap<PublicPort, &EndpointKey> = table.ports().collect();
        state.open.retain(|port, _| claimed.contains_key(port));

        let mut result = Ok(());
        let logged = std::mem::take(&mut state.failed);
        for (port, endpoint) in claimed {
            let is_reserved = table.is_reserved(port);
            if let Some(open) = state.open.get(&port) {
                open.owner.send_if_modified(|owner| owner.update(endpoint, is_reserved));
                continue;
            }

            let addr = state.settings.addr(port);
            let protocol = if port.udp { "udp" } else { "tcp" };
            let capacity = if table.is_fixed(port) { Ok(()) } else { self.check_capacity(state) };
            let opened = match capacity {
                Err(error) => Err(error),
                Ok(()) if state.is_listening => {
                    self.open(port, PortOwner::new(endpoint, is_reserved), &state.settings).map(Some)
                }
                Ok(()) => check_free(port, addr).map(|()| None),
            };
            match opened {
                Ok(None) => {}
                Ok(Some(open)) => {
                    info!(%addr, protocol, %endpoint, "public port opened");
                    state.open.insert(port, open);
                }
                Err(error) => {
                    if !logged.contains_key(&port) {
                        warn!(%addr, protocol, %endpoint, %error, "cannot open a public port; retrying");
                    }
                    state.failed.insert(port, describe(port, &error));
                    if table.is_fixed(port) {
                        let message =
                            format!("proxy.endpoints.{endpoint}.port: cannot listen on {addr}: {error}");
                        result = Err(io::Error::new(error.kind(), message));
                    }
                }
            }
        }
        result
    }

    fn open(&self, port: PublicPort, owner: PortOwner, settings: &Settings) -> io::Result<OpenPort> {
        let mut open =
            OpenPort { owner: watch::Sender::new(owner), tcp: None, closed: CancellationToken::new() };
        if port.udp {
            self.open_udp(port, &open, settings)?;
        } else {
            self.open_tcp(port, &mut open, settings)?;
        }
        Ok(open)
    }

    fn open_tcp(&self, port: PublicPort, open: &mut OpenPort, settings: &Settings) -> io::Result<()> {
        let listener = piko_net::socket::listen(settings.addr(port))?;
        let limits = settings.limits(settings.ports.max_connections);
        let limiter = self.descriptors.limiter(limits, self.metrics.ports.tcp.clone());
        let tcp = open.tcp.insert(Port::with_limiter(limiter, Rejections::default()));

        let loads = self.loads.clone();
        let apps = self.apps.clone();
        let owner = open.owner.subscribe();
        let grace = self.endpoint_grace;
        let max = self.descriptors.max_connections();
        let serve = move |accepted: AcceptedConnection| {
            accepted.permit.set(ConnState::Busy);
            let apps = apps.clone();
            let owner = owner.clone();
            async move {
                let Some(app) = workers::current().and_then(|worker| apps.get(worker)) else { return };
                let tenancy = app.worker.tenancy();
                let tenant = owner.borrow().endpoint.tenant.clone();
                // The share is held until the connection ends.
                let mut _share = None;
                if let Some(tenant) = tenancy.share_of(&tenant) {
                    let Some(share) = tenancy.public_ports.try_acquire(tenant, max) else {
                        let message = "a tenant has used up its share of the public ports";
                        accepted.permit.counts().record(Reason::Full, &message);
                        return;
                    };
                    _share = Some(share);
                }

                // The port may pass to another tenant while the connection waits.
                if let Some(endpoint) = port_owner::endpoint(owner, grace).await
                    && endpoint.tenant == tenant
                {
                    app.serve_tcp(accepted, port, &endpoint).await;
                }
            }
        };

        // One worker accepts for all, so that a port takes one file descriptor.
        let (index, worker) = self.worker_of(port)?;
        tcp.accept(listener, worker, move |_| loads.assign(index), serve)?;
        Ok(())
    }

    /// Returns the index and the runtime of the worker that reads a port's socket.
    fn worker_of(&self, port: PublicPort) -> io::Result<(usize, &Handle)> {
        let index = usize::from(port.number) % self.apps.len();
        Ok((index, self.workers.all().nth(index).ok_or(io::ErrorKind::NotFound)?))
    }

    /// Opens a UDP port. One worker serves all of its flows, so a flood on it cannot occupy the others.
    fn open_udp(&self, port: PublicPort, open: &OpenPort, settings: &Settings) -> io::Result<()> {
        let (index, worker) = self.worker_of(port)?;
        let _entered = worker.enter();
        let socket = piko_net::udp::bind(settings.addr(port))?;
        let counts = &self.metrics.ports;
        let udp = UdpPort {
            app: self.apps[index].clone(),
            port,
            owner: open.owner.subscribe(),
            idle_timeout: settings.ports.udp_idle_timeout.get(),
            dropped: counts.dropped_datagrams.clone(),
            closed: open.closed.clone(),
        };
        let flows = FlowTable::new(settings.limits(settings.ports.udp_max_flows), counts.udp.clone());
        worker.spawn(udp.run(socket, flows));
        Ok(())
    }
}

impl PortBinder for PublicPorts {
    fn probe(&self, port: PublicPort) -> Result<(), String> {
        let state = self.state.lock();
        if state.open.contains_key(&port) {
            return Ok(());
        }
        let addr = state.settings.addr(port);
        self.check_capacity(&state)
            .and_then(|()| check_free(port, addr))
            .map_err(|error| describe(port, &error))
    }

    fn max_ports(&self) -> usize {
        self.descriptors.max_ports()
    }

    fn sync(&self) -> PortErrors {
        // The result covers only configured ports, whereas `failed` has every error.
        let _ = self.reconcile();
        self.state.lock().failed.clone()
    }
}

/// Checks that a port can be bound, and releases it again.
fn check_free(port: PublicPort, addr: SocketAddr) -> io::Result<()> {
    if port.udp { UdpSocket::bind(addr).map(drop) } else { BoundSocket::bind(addr).map(drop) }
}

/// Describes a failure to bind a port, for the agent that has claimed it.
fn describe(port: PublicPort, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("port {} is in use on the server", port.number),
        _ => format!("the server cannot listen on port {}: {error}", port.number),
    }
}
