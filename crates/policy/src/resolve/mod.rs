//! The resolution of a request head to its tenant and endpoint. No other code reads `Host`, the server name or
//! `x-piko-endpoint` for that purpose.
//!
//! [`resolve`] needs only the head, from which `domains.rs` reads the requested name. The token is verified next, with
//! the keys of the tenant that was found. [`Resolution::bind`] combines the two, and `destination.rs` finds the
//! listener for the name.

pub(crate) mod destination;
pub(crate) mod domains;

use http::HeaderMap;
use piko_auth::{AdmittedRequest, Denied};
use piko_wire::{DestinationAddr, EndpointId, EndpointKey, TENANT_ID, TenantId};

use self::destination::{Endpoints, RequestedName, ResolvedEndpoint};
use self::domains::{DomainOwner, Domains};
use crate::failure::Failure;

/// The hosts that the configuration or an agent has given to an endpoint.
pub trait CustomDomains: Send + Sync {
    /// The endpoint of a host, which may have any case, a port and a trailing dot.
    fn endpoint(&self, host: &str) -> Option<&EndpointKey>;

    /// The TCP endpoint that a TLS server name selects.
    fn tls_endpoint(&self, name: &str) -> Option<&EndpointKey>;
}

/// The parts of a request that select its endpoint.
#[derive(Clone, Copy)]
pub struct RequestHead<'h> {
    /// The host as the client sent it, with its port.
    pub host: Option<&'h str>,
    /// The request headers, in which `x-piko-endpoint` may name the endpoint.
    pub headers: &'h HeaderMap,
    /// The way in which the endpoint is selected, which may override both the host and the headers.
    pub selector: Selector<'h>,
}

/// How a request selects its endpoint.
#[derive(Clone, Copy)]
pub enum Selector<'h> {
    /// The endpoint is named by `x-piko-endpoint`, or else by the host.
    Http,
    /// The request is invalid, because it uses HTTP/1.1 and has no host (RFC 9112, section 3.2).
    MissingHost,
    /// The endpoint is named in the path of a TCP handshake.
    Tcp(&'h EndpointId),
    /// The endpoint is that of a public port or a TLS server name. Such a client cannot send a token.
    Public(&'h EndpointKey),
}

/// What a request head says about its tenant and endpoint.
pub struct Resolution<'h> {
    pub(crate) head: RequestHead<'h>,
    /// The tenant that owns the host.
    pub tenant: Option<TenantId>,
    pub(crate) name: Result<RequestedName<'h>, Failure>,
    /// Whether the name is that of a custom domain, and so valid only in `tenant`.
    pub(crate) is_custom_domain: bool,
    /// Whether the host is within a domain that a tenant has lost, and has no new owner.
    is_former_domain: bool,
    /// The port in a host of the form `PORT--NAME`.
    pub port: Option<DestinationAddr>,
}

/// The result of `proxy.auth`, which policies may use, replace or skip.
#[derive(Clone)]
pub struct Token {
    /// The client's tenant and claims. The client is anonymous if `status` is an error.
    pub admitted: AdmittedRequest,
    /// The result of verifying the token. It is also `Ok` if the request needs none.
    pub status: Result<(), Denied>,
}

/// Reads the requested tenant and endpoint from a head.
pub fn resolve<'h>(domains: &Domains, custom: &dyn CustomDomains, head: RequestHead<'h>) -> Resolution<'h> {
    let owner = head.host.and_then(|host| custom.endpoint(host));
    let domain_owner = head.host.and_then(|host| domains.owner(host));
    let is_former_domain = domain_owner == Some(&DomainOwner::Former)
        && owner.is_none()
        && matches!(head.selector, Selector::Http | Selector::Tcp(_));
    let name = match head.selector {
        // Even an explicit name was meant for the tenant that had the domain.
        _ if is_former_domain => Err(Failure::MissingEndpoint),
        Selector::Http => domains::find(head.headers, head.host, domains),
        Selector::MissingHost => Err(Failure::InvalidHost),
        Selector::Tcp(endpoint) => Ok(RequestedName::Exact(endpoint.clone())),
        Selector::Public(key) => Ok(RequestedName::Exact(key.endpoint.clone())),
    };
    let tenant = match (head.selector, owner, domain_owner) {
        (Selector::Public(key), ..) | (_, Some(key), _) => key.tenant.clone(),
        (.., Some(DomainOwner::Tenant(id))) => Some(id.clone()),
        _ => None,
    };

    // A custom domain takes precedence over the name in the host, but not over an explicit one.
    let is_by_host = matches!(
        name,
        Ok(RequestedName::Subdomain(_) | RequestedName::Host(_)) | Err(Failure::MissingEndpoint)
    );
    let owner = if is_by_host { owner } else { None };
    let name = match owner {
        Some(key) => Ok(RequestedName::Exact(key.endpoint.clone())),
        None => name,
    };

    // A host of the form `PORT--NAME` also names a port behind the listener.
    let (name, port) = match name {
        Ok(name) if domains.port_hosts => match domains::split_port(name) {
            Ok((name, port)) => (Ok(name), port),
            Err(failure) => (Err(failure), None),
        },
        name => (name, None),
    };
    Resolution { head, tenant, name, is_custom_domain: owner.is_some(), is_former_domain, port }
}

impl Resolution<'_> {
    /// Whether this is an HTTP request for a host that only a TLS server name selects. Over TLS, the client has reused
    /// a connection for another host (RFC 9113, section 9.1.1).
    pub fn is_for_tls_host(&self, custom: &dyn CustomDomains) -> bool {
        self.is_custom_domain && self.head.host.is_some_and(|host| custom.tls_endpoint(host).is_some())
    }

    /// Returns the anonymous result of `proxy.auth` if the request is exempt from it. The endpoint's policy still
    /// applies.
    pub fn exempt(&self) -> Option<AdmittedRequest> {
        matches!(self.head.selector, Selector::Public(_))
            .then(|| AdmittedRequest::anonymous(self.tenant.clone()))
    }

    /// Finds the listener, in the tenant that the token selects. A request without an endpoint may still get one from a
    /// plugin. `has_policies` is whether any policy could admit a request that `proxy.auth` denies.
    ///
    /// # Errors
    /// Fails if the name is invalid, if the host is within a former domain, or if no policy could admit the request.
    pub fn bind(
        &self,
        admitted: Result<AdmittedRequest, Denied>,
        has_policies: bool,
        endpoints: &dyn Endpoints,
    ) -> Result<(Token, Option<ResolvedEndpoint>), Failure> {
        let token = match admitted {
            Ok(admitted) => Token { admitted, status: Ok(()) },
            Err(denied) if !has_policies || self.names_another_tenant() => {
                return Err(Failure::Denied(denied));
            }
            Err(denied) => {
                Token { admitted: AdmittedRequest::anonymous(self.tenant.clone()), status: Err(denied) }
            }
        };
        let tenant = &token.admitted.tenant;
        // A token of another tenant must not redirect the host to that tenant's endpoint of the same name.
        if self.is_custom_domain && *tenant != self.tenant {
            return Err(Failure::NotPermitted);
        }

        // A router would choose among the default tenant's endpoints, which these visitors do not mean.
        if self.is_former_domain {
            return Err(Failure::MissingEndpoint);
        }

        let found = match &self.name {
            Ok(name) => ResolvedEndpoint::find(endpoints, tenant, name),
            Err(failure) => Err(*failure),
        };
        match found {
            Ok(destination) => Ok((token, Some(destination))),
            Err(Failure::MissingEndpoint) => Ok((token, None)),
            Err(failure) => Err(failure),
        }
    }

    /// The endpoint that the head names, whether or not the request may reach it.
    pub fn requested(&self, endpoints: &dyn Endpoints) -> Option<EndpointKey> {
        Some(ResolvedEndpoint::find(endpoints, &self.tenant, self.name.as_ref().ok()?).ok()?.endpoint)
    }

    /// Whether `x-piko-tenant-id` names another tenant than the host's. Only a token can select a tenant, so without
    /// one the request would go to an endpoint of the wrong tenant.
    fn names_another_tenant(&self) -> bool {
        let named = self.head.headers.get(TENANT_ID);
        named.is_some_and(|named| self.tenant.as_ref().is_none_or(|own| named != own.as_str()))
    }

    /// Describes the rule that selects the endpoint, for `piko explain`.
    pub(crate) fn describe(&self, domains: &Domains) -> String {
        let host = self.head.host.unwrap_or_default();
        match (&self.name, self.head.selector) {
            _ if self.port.is_some() => format!("the host {host} is PORT--NAME (proxy.port_hosts)"),
            (Err(Failure::InvalidDestination), _) => "the port in PORT--NAME is invalid".to_owned(),
            (Ok(RequestedName::Exact(id)), Selector::Public(_)) => {
                format!("the host {host} is a custom domain of {id}")
            }
            (Ok(RequestedName::Exact(id)), _) if self.is_custom_domain => {
                format!("the host {host} is a custom domain of {id}")
            }
            (Ok(RequestedName::Exact(id)), _) => {
                format!("`x-piko-endpoint: {id}` names it and overrides the host")
            }
            (Ok(RequestedName::Subdomain(name)), _) => {
                let under =
                    host.split(':').next().and_then(|host| host.get(name.len() + 1..)).unwrap_or_default();
                format!("{name:?} is the part of the host before the domain {under}")
            }
            (Ok(RequestedName::Host(host)), _) => {
                format!("the first label of the host {host} (proxy.domains is empty), or a matching wildcard")
            }
            (Err(Failure::MissingEndpoint), _) if self.is_former_domain => {
                "the host is within a domain that a tenant once had; to use it again, list it in an endpoint's hosts, or \
                 the domain in proxy.domains or a tenant's domains"
                    .to_owned()
            }
            (Err(Failure::MissingEndpoint), _) => match domains.display_list() {
                list if list.is_empty() => {
                    "the host does not name an endpoint: it is an IP address or a single label".to_owned()
                }
                list => format!("the host is not a subdomain of any configured domain: {list}"),
            },
            (Err(_), _) => "the requested name is not a valid endpoint name".to_owned(),
        }
    }
}

impl Token {
    /// Whether the token, or the lack of a need for one, permits the destination.
    pub fn permits(&self, destination: &ResolvedEndpoint) -> bool {
        self.status.is_ok() && destination.all_permitted(|endpoint| self.admitted.permits(endpoint))
    }

    /// Refuses a destination in a tenant that the request may not act for. No limit or plugin of that tenant may see
    /// it.
    ///
    /// # Errors
    /// Fails if the destination is in such a tenant.
    pub fn check_tenant(&self, destination: &ResolvedEndpoint) -> Result<(), Failure> {
        let tenant = &destination.endpoint.tenant;
        let is_allowed = match &self.admitted.claims {
            Some(claims) => claims.allows_tenant(tenant.as_ref()),
            None => *tenant == self.admitted.tenant,
        };
        if is_allowed { Ok(()) } else { Err(Failure::NotPermitted) }
    }

    /// Whether the client has a token, and that permits the destination.
    pub(crate) fn authenticates(&self, destination: &ResolvedEndpoint) -> bool {
        self.admitted.claims.is_some() && self.permits(destination)
    }

    pub(crate) fn claims(&self) -> Option<&crate::matcher::claims::Claims> {
        self.admitted.claims.as_ref().map(|claims| claims.json())
    }
}
