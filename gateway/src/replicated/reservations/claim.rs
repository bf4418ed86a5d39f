//! One agent's claim, as nodes exchange it.

use std::collections::BTreeMap;

use piko_wire::{EndpointKey, TenantId};
use serde::{Deserialize, Serialize};

use crate::config::parse_host;
use crate::names::{PublicPort, Resource};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) resource: Resource,
    pub(super) endpoint: EndpointKey,
    /// When the tenant first claimed the resource on any node, in Unix milliseconds.
    pub(super) since: u64,
    /// Whether a listener holds the claim. Otherwise it is a reservation for a reconnecting agent.
    pub(super) active: bool,
    /// It gives way to another tenant's entry rather than contest it: the operator has taken it over, or it was read from
    /// disk and may be stale.
    pub(super) yields: bool,
    /// It was made while another tenant's wildcard left the host out, and that holds for as long as the claim does.
    pub(super) is_exception: bool,
}

/// The JSON form of a claim, between nodes and in `/status/claims`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    udp: bool,
    endpoint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    since_ms: Option<u64>,
    state: ReservationState,
    /// Only between nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    yields: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exception: bool,
    /// In place of a claim: a name that has just left the configuration, and its tenant. Only between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) former: Option<(String, Option<TenantId>)>,
    /// In place of a claim: the endpoint's listeners on the node differ in their claims. Only between nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    mixed: bool,
    /// Why the port is not open on this node. Only in status.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReservationState {
    Configured,
    Active,
    Reserved,
    /// Another claim has won.
    #[default]
    #[serde(other)]
    Conflict,
}

impl Claim {
    pub(super) fn record(&self) -> Record {
        let state = if self.active { ReservationState::Active } else { ReservationState::Reserved };
        Record::new(&self.resource, &self.endpoint, Some(self.since), state)
    }

    pub(super) fn export(&self) -> Record {
        Record { yields: self.yields, exception: self.is_exception, ..self.record() }
    }
}

impl Record {
    pub(super) fn new(
        resource: &Resource,
        endpoint: &EndpointKey,
        since_ms: Option<u64>,
        state: ReservationState,
    ) -> Record {
        let (host, port, udp) = match resource {
            Resource::Host(host) => (Some(host.to_string()), None, false),
            Resource::Port(port) => (None, Some(port.number), port.udp),
        };
        Record { host, port, udp, endpoint: endpoint.to_string(), since_ms, state, ..Record::default() }
    }

    pub(super) fn of_former((name, tenant): (&String, &Option<TenantId>)) -> Record {
        Record { former: Some((name.clone(), tenant.clone())), ..Record::default() }
    }

    pub(super) fn of_mixed(endpoint: &EndpointKey) -> Record {
        Record { endpoint: endpoint.to_string(), mixed: true, ..Record::default() }
    }

    /// The inverse of [`Record::of_mixed`].
    pub(super) fn mixed_endpoint(&self) -> Option<EndpointKey> {
        if self.mixed { self.endpoint.parse().ok() } else { None }
    }

    pub(super) fn set_error(&mut self, errors: &BTreeMap<PublicPort, String>) {
        self.error = self.port.and_then(|number| errors.get(&PublicPort { number, udp: self.udp }).cloned());
    }

    /// Whether it is a port that is not open on this node.
    pub(crate) fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// Returns `None` for an invalid record, or for a kind of claim from a later version.
    pub(super) fn parse(self) -> Option<Claim> {
        let resource = match self.host {
            Some(host) => Resource::Host(parse_host(&host).ok()?.into()),
            None => Resource::Port(PublicPort { number: self.port?, udp: self.udp }),
        };
        let active = self.state == ReservationState::Active;
        Some(Claim {
            resource,
            endpoint: self.endpoint.parse().ok()?,
            since: self.since_ms?,
            active,
            yields: self.yields,
            is_exception: self.exception,
        })
    }
}
