//! The kinds of destination that a listener can have.

use std::sync::Arc;

use piko_service::client::connect::ConnectFor;
use piko_service::client::destinations::Destinations;
use piko_service::client::pool::Pool;
use piko_service::client::replicas::Replica;
use piko_service::client::request::ServiceRequest;
use piko_wire::{DestinationAddr, Protocol};

use super::aging_pool::AgingPool;
use super::port_pools::PortPools;
use super::round_robin::RoundRobin;
use super::routes::ServiceRoute;
use crate::config::Address;
use crate::drain::Scope;
use crate::local::client_pools::ClientPools;
use crate::local::handler::Handler;

/// Where a listener's streams go, unless a route or a path rule sends them elsewhere.
pub(crate) enum Target {
    /// One HTTP service.
    Http(Arc<Pool>),
    /// One TCP service, or a UDP service if the listener is for UDP.
    Tcp(Address),
    /// The replicas of an HTTP service, which take turns by request.
    HttpReplicas(RoundRobin<Arc<Pool>>),
    /// The replicas of an HTTP service behind a virtual IP.
    HttpVirtual(Arc<AgingPool>),
    /// The replicas of a TCP service, which take turns by connection.
    TcpReplicas(RoundRobin<Replica>),
    /// The replicas of a UDP service, which take turns by flow.
    UdpReplicas(RoundRobin<Address>),
    /// The ports of one host, of which the client names one.
    HttpPorts(Arc<PortPools>),
    /// A set of TCP addresses, of which the client names one.
    TcpDestinations(Arc<Destinations>),
    /// HTTP/1.1 connections that the embedding program accepts.
    HttpStreams(Arc<ClientPools>),
    /// Byte streams of a custom transport.
    TcpStreams(ConnectFor),
    /// A tower service of the embedding program.
    Handler(Handler),
}

impl Target {
    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            Target::Http(_)
            | Target::HttpReplicas(_)
            | Target::HttpVirtual(_)
            | Target::HttpPorts(_)
            | Target::HttpStreams(_)
            | Target::Handler(_) => Protocol::Http,
            Target::Tcp(_)
            | Target::TcpReplicas(_)
            | Target::UdpReplicas(_)
            | Target::TcpDestinations(_)
            | Target::TcpStreams(_) => Protocol::Tcp,
        }
    }

    /// Returns what a listener with this target, address and routes reaches.
    pub(crate) fn scope(&self, addr: &str, routes: &[ServiceRoute]) -> Scope {
        match self {
            Target::HttpPorts(ports) => Scope::Destinations(ports.destinations.list().clone()),
            Target::TcpDestinations(all) => Scope::Destinations(all.list().clone()),
            Target::HttpReplicas(_) | Target::HttpVirtual(_) | Target::TcpReplicas(_) => Scope::Replicas,
            Target::UdpReplicas(all) => Scope::Addrs(all.all().iter().map(Address::to_string).collect()),
            _ => {
                Scope::Addrs(routes.iter().map(|route| route.addr.clone()).chain([addr.to_owned()]).collect())
            }
        }
    }

    /// Returns the pool that takes a request. Returns `None` if the target is not for HTTP, or lacks the port that the
    /// request names.
    pub(crate) fn pool(&self, request: &ServiceRequest) -> Option<Arc<Pool>> {
        let headers = &request.headers;
        match self {
            Target::HttpPorts(ports) => {
                let (named, _) = DestinationAddr::split_port_host(request.host()?)?;
                ports.get(named.ok().as_ref()).ok()
            }
            Target::Http(pool) => Some(pool.clone()),
            Target::HttpReplicas(pools) => Some(pools.next().clone()),
            Target::HttpVirtual(pool) => Some(pool.get()),
            Target::HttpStreams(pools) => Some(pools.get(headers)),
            Target::Handler(handler) => Some(Arc::new(handler.over_http1(headers))),
            Target::Tcp(_)
            | Target::TcpReplicas(_)
            | Target::UdpReplicas(_)
            | Target::TcpDestinations(_)
            | Target::TcpStreams(_) => None,
        }
    }
}
