//! The owners of the hosts, domains and ports that entries claim. The order of the claims does not matter: an address
//! that two of them contest is closed, and both entries otherwise apply.

use std::sync::Arc;

use piko_units::Invalid;
use piko_wire::EndpointKey;

use super::claims::{Address, CLOSED, CLOSED_TENANT, Claim};
use super::state::{EntryError, Overlay};
use crate::config::{Config, EndpointConfig, normal_domain};
use crate::dynamic::document::EntryKey;
use crate::names::{Conflict, Owners, Resource, Source};
use crate::replicated::reservations::ReservationTable;

/// The maximum number of public ports of all entries. Each one holds a file descriptor on every node.
const MAX_PORTS: usize = 1000;

impl Overlay {
    /// Adds the claims that the file permits to [`Overlay::hosts`] and to `config`.
    pub(super) fn assign(&mut self, mut claims: Vec<&Claim>, config: &mut Config) {
        claims.sort_by_cached_key(|&claim| (claim.address.depth(), &claim.address));
        let mut table = Arc::unwrap_or_clone(std::mem::take(&mut self.hosts));
        table.set_file(self.scope.hosts.clone(), CLOSED.clone());
        if !self.tenants.is_empty() {
            table.set_has_tenants();
        }
        if !config.proxy.domains.is_empty() {
            table.add_patterns(self.endpoints.keys().map(EntryKey::name));
        }

        let mut free_ports = MAX_PORTS.saturating_sub(table.ports().count());
        for same in claims.chunk_by(|a, b| a.address == b.address) {
            let first = same[0];
            let last = same[same.len() - 1];
            let holder = holder(first, &table);
            let is_contested = holder.is_some() || first.entry != last.entry;
            if is_contested {
                for claim in same {
                    let rival = if claim.entry == first.entry { &last.entry } else { &first.entry };
                    self.contest(claim, holder.as_ref().unwrap_or(rival));
                }
            }

            let owner = if is_contested { &*CLOSED } else { &first.owner };
            match &first.address {
                Address::Host(host) => table.configure(&Resource::Host(host.clone()), owner),
                Address::Port(_) if free_ports == 0 => {
                    let message =
                        format!("exceeds the limit of {MAX_PORTS} ports; let agents request theirs");
                    self.report(&first.entry, &Invalid::new(first.entry.config_key() + ".port", message));
                }
                Address::Port(port) => {
                    free_ports -= 1;
                    table.configure(&Resource::Port(*port), owner);
                    let entry = EndpointConfig {
                        port: Some(port.number),
                        udp: port.udp,
                        ..EndpointConfig::default()
                    };
                    config.proxy.endpoints.insert(first.entry.name().to_owned(), entry);
                }
                Address::Domain(domain) => {
                    self.contest_named_endpoint(first, domain, owner, &mut table);
                    table.add_domain(domain, owner.tenant.clone());
                    if owner.tenant == CLOSED.tenant {
                        close_domain(domain, same, config);
                    }
                }
            }
        }
        // This comes last, so that whether an entry is valid does not depend on the deletions before it.
        table.set_former_domains(self.document.iter().flat_map(|document| document.former_domains()));
        self.hosts = Arc::new(table);
    }

    /// Closes the host `domain` if its name, under another tenant's domain, selects an endpoint that has a dynamic
    /// entry. `owner` is about to get the domain through `claim`.
    fn contest_named_endpoint(
        &mut self,
        claim: &Claim,
        domain: &Arc<str>,
        owner: &EndpointKey,
        table: &mut ReservationTable,
    ) {
        let Some(name) = table.named(domain, None) else { return };
        let named = EntryKey::endpoint(&name);
        let is_foreign = table.domain(domain).is_some_and(|(_, outer)| outer != owner.tenant.as_ref());
        if is_foreign && self.endpoints.contains_key(&named) {
            self.contest(claim, &named);
            table.configure(&Resource::Host(domain.clone()), &CLOSED);
        }
    }

    /// Reports a contested address for both entries.
    fn contest(&mut self, claim: &Claim, rival: &EntryKey) {
        let address = match &claim.address {
            Address::Domain(name) | Address::Host(name) => name.to_string(),
            Address::Port(port) => format!("port {}", port.number),
        };
        let error = |entry: &EntryKey, other: &str| {
            Invalid::new(
                entry.config_key(),
                format!("{address} is also claimed by {other}; remove one of the claims"),
            )
        };
        if self.endpoints.contains_key(rival) || self.tenants.contains_key(rival) {
            self.report(rival, &error(rival, &claim.entry.config_key()));
            self.report(&claim.entry, &error(&claim.entry, &rival.config_key()));
        } else {
            self.report(&claim.entry, &error(&claim.entry, "another entry"));
        }
    }

    /// Records an entry's error, unless it already has one.
    fn report(&mut self, key: &EntryKey, invalid: &Invalid) {
        self.errors.entry(key.clone()).or_insert_with(|| EntryError::invalid(invalid));
    }
}

/// Returns the entry that keeps a claim from its address, if there is one. Claims that conflict with the file have
/// already been refused.
fn holder(claim: &Claim, owners: &Owners) -> Option<EntryKey> {
    Some(match owners.conflict(claim.name(), claim.owner.tenant.as_ref(), Source::Document)? {
        Conflict::UnderWildcard(_, above) => EntryKey::endpoint(&above.endpoint.to_string()),
        Conflict::InDomain(_, Some(id)) => EntryKey::tenant(id.as_str()),
        _ => EntryKey::tenant(CLOSED_TENANT),
    })
}

/// Moves a domain from the tenants that claim it to [`CLOSED_TENANT`].
fn close_domain(domain: &str, claims: &[&Claim], config: &mut Config) {
    let tenants = &mut config.proxy.tenants;
    for claim in claims {
        if let Some(tenant) = tenants.get_mut(claim.entry.name()) {
            tenant.domains.retain(|own| normal_domain(own) != domain);
        }
    }
    tenants.entry(CLOSED_TENANT.into()).or_default().domains.push(domain.to_owned());
}
