//! The grouping of containers into services, which keep their names while their containers come and go.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

use super::containers::Container;
use crate::discovery::{Claim, Closed, Discovered, Listing, Problem, Severity, Syntax};

/// How long a Compose service keeps its names without a container, as between `down` and `up`.
const COMPOSE_HOLD: Duration = Duration::from_secs(30);
/// How long a container outside Compose keeps its names. It is enough for a restart, and short because the container's
/// successor may have another name.
const HOLD: Duration = Duration::from_secs(5);

/// The services of the last listing.
#[derive(Default)]
pub(super) struct Services(Vec<Service>);

/// The containers that have one Compose project, or none, and the same labels.
struct Service {
    project: Option<String>,
    labels: BTreeMap<String, String>,
    /// The names of the members, as [`Container::service`] returns them.
    members: BTreeSet<String>,
    found: Discovered,
    is_running: bool,
    gone_since: Option<Instant>,
}

impl Services {
    /// Whether a name is about to become free.
    pub(super) fn is_expiring(&self) -> bool {
        self.0.iter().any(|service| service.gone_since.is_some())
    }

    /// Whether a Compose service may be left with stopped containers only.
    pub(super) fn has_stopped(&self) -> bool {
        self.0.iter().any(|service| !service.is_running && service.project.is_some())
    }

    /// Translates the containers. A name stays with the service that had it, and a free one goes to the oldest.
    pub(super) fn listing(&mut self, all: &[Container], network: &str, now: Instant) -> Listing {
        let mut groups: HashMap<_, Vec<_>> = HashMap::new();
        for container in all.iter().filter(|container| container.is_service()) {
            groups.entry((container.project(), container.shared_labels())).or_default().push(container);
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        for group in &mut groups {
            group.sort_by_key(|container| container.age());
        }
        groups.sort_by_key(|group| group[0].age());
        let mut problems = Vec::new();
        let services = groups.iter().map(|group| Service::new(group, all, network, &mut problems)).collect();
        for previous in std::mem::replace(&mut self.0, services) {
            self.inherit(previous, all, now);
        }
        self.assign_free_names();
        Listing {
            listeners: self.0.iter().map(|service| service.found.clone()).collect(),
            problems,
            outage: None,
        }
    }

    fn inherit(&mut self, mut previous: Service, all: &[Container], now: Instant) {
        let heirs = self.0.iter_mut().filter(|service| {
            let is_same =
                service.labels == previous.labels || !service.members.is_disjoint(&previous.members);
            service.is_running && service.project == previous.project && is_same
        });
        // An edited primary comes before its unchanged standby, and a replacement before a container that stops.
        let heir = heirs.min_by_key(|Service { found, labels, .. }| {
            let is_renamed = found.config.endpoint_id != previous.found.config.endpoint_id;
            (is_renamed, found.config.priority, found.is_restarting(), *labels != previous.labels)
        });
        if let Some(heir) = heir {
            if heir.project.is_some() && heir.labels == previous.labels {
                // Containers that are being recreated stay members.
                for container in
                    all.iter().filter(|own| own.project() == heir.project.as_deref() && own.is_service())
                {
                    previous.members.remove(container.service());
                }
                heir.members.append(&mut previous.members);
            }
            heir.take_over(previous.found.held);
            return;
        }
        let is_member = |container: &Container| {
            container.project() == previous.project.as_deref()
                && previous.members.contains(container.service())
        };
        let exists = previous.project.is_some() && all.iter().any(is_member);
        previous.gone_since = (!exists).then(|| previous.gone_since.unwrap_or(now));
        let hold = if previous.project.is_some() { COMPOSE_HOLD } else { HOLD };
        if previous.gone_since.is_none_or(|since| now < since + hold) && !previous.found.held.is_empty() {
            let reason = format!("has stopped, and keeps its names until {hold:?} after it is gone");
            previous.is_running = false;
            previous.found.closed = Some(Closed::Restarting(reason));
            self.0.push(previous);
        }
    }

    fn assign_free_names(&mut self) {
        let mut holders = HashMap::new();
        for Service { found, is_running, .. } in &self.0 {
            let holder = match &found.closed {
                Some(reason) if !is_running => format!("{}, which {reason}", found.origin),
                _ => found.origin.clone(),
            };
            holders.extend(found.held.iter().map(|claim| (claim.clone(), holder.clone())));
        }
        for Service { found, .. } in &mut self.0 {
            for claim in found.claims() {
                holders.entry(claim.clone()).or_insert_with(|| {
                    found.held.push(claim);
                    found.origin.clone()
                });
            }
            if let Some(endpoint) = found.endpoint().filter(|endpoint| !found.held.contains(endpoint)) {
                let holder = &holders[&endpoint];
                let hint = "a replica needs the same Compose project and piko labels";
                found
                    .closed
                    .get_or_insert(Closed::Unavailable(format!("{endpoint} belongs to {holder}; {hint}")));
            }
        }
    }
}

impl Service {
    /// Builds a service from a group of containers. The ready containers with the lowest `priority` are its replicas.
    fn new(group: &[&Container], all: &[Container], network: &str, problems: &mut Vec<Problem>) -> Service {
        let mut each: Vec<_> =
            group.iter().map(|container| container.translate(all, network, problems)).collect();
        each.sort_by_key(|found| (found.closed.is_some(), found.config.priority));
        let mut found = each.remove(0);
        for other in each {
            match &other.closed {
                Some(closed) => problems.push(other.problem(&closed.to_string())),
                None if other.config.priority == found.config.priority => {
                    found.replicas.extend(other.replicas)
                }
                None => {
                    let reason = format!("is a standby for {}, by piko.priority", found.origin);
                    problems.push(Problem::with_severity(Severity::Info, &other.origin, &reason));
                }
            }
        }
        Service {
            project: group[0].project().map(str::to_owned),
            labels: group[0].shared_labels(),
            members: group.iter().map(|container| container.service().to_owned()).collect(),
            found,
            is_running: true,
            gone_since: None,
        }
    }

    /// Takes over those of its predecessor's names that the service still claims. With a misspelled label, it may have
    /// meant all of them.
    fn take_over(&mut self, held: Vec<Claim>) {
        let config = &mut self.found.config;
        if Syntax::DOCKER.parse(&self.labels).is_err() {
            for claim in &held {
                match claim {
                    Claim::Endpoint(name) if config.endpoint_id.is_empty() => {
                        config.endpoint_id.clone_from(name)
                    }
                    Claim::Host(name) if !config.hosts.contains(name) => config.hosts.push(name.clone()),
                    Claim::TcpPort(port) | Claim::UdpPort(port) => config.remote_port = port.to_string(),
                    _ => {}
                }
            }
        }
        let claims = Claim::of(config);
        self.found.held.extend(held.into_iter().filter(|claim| claims.contains(claim)));
    }
}
