//! The checks behind [`Message::Warning`]. They run after a listener's registration, and never delay it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::control::{
    ENDPOINT_SHARED, GUARDS_DIFFER, ListenerPolicy, Message, NO_CERTIFICATE, UNTRUSTED_ADDRESS,
};
use piko_wire::RouteId;
use tokio::task::coop::consume_budget;
use tokio::time::{Sleep, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::siblings;
use crate::config::exposure::address_problem;
use crate::replicated::certificates::Availability;
use crate::route::registry::siblings::{Guards, Siblings, WeakListener};
use crate::snapshot::Snapshot;
use crate::upstream::state::PortState;

/// The delay before each round of checks. It also lets [`Message::BasicAuth`] arrive.
const INTERVAL: Duration = Duration::from_millis(750);
/// The round in which a listener is compared with its siblings again. By then, gossip has brought any agent that
/// started at the same time. The other comparison is in the first round.
const LAST_COMPARISON: u16 = 4;
/// The rounds for which a pending certificate is watched, which take about ten minutes.
const MAX_ROUNDS: u16 = 800;
/// How often a listener with guards looks for a change of its endpoint's agents, which starts another comparison.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// The listeners of one tunnel that are still being checked.
#[derive(Default)]
pub(super) struct Warnings {
    /// The checks for the next round.
    waiting: Vec<Check>,
    /// The finished checks of listeners with guards, which a later agent could bypass.
    watched: Vec<Check>,
    next_watch: Option<Pin<Box<Sleep>>>,
    /// The round in progress. It is a task, so that a tunnel that is blocked on its agent holds no permit for queries.
    round: Option<AbortOnDropHandle<(Vec<Check>, Vec<Message>)>>,
    /// The warnings that have yet to be sent.
    ready: Vec<Message>,
}

/// The progress of one listener's checks.
struct Check {
    id: u64,
    listener: WeakListener,
    /// The listener's hosts whose certificates are pending.
    hosts: Vec<String>,
    rounds: u16,
    /// The checksum of the endpoint's agents at the last comparison.
    checksum: u32,
    /// Whether the agent has been sent [`ENDPOINT_SHARED`].
    is_shared: bool,
    /// Whether the agent has been sent [`GUARDS_DIFFER`].
    guards_differ: bool,
}

impl Warnings {
    /// Starts checking a listener, and the certificates of `hosts`.
    pub(super) fn add(&mut self, id: u64, listener: WeakListener, hosts: Vec<String>) {
        if self.waiting.len() + self.watched.len() < piko_tunnel::limits::MAX_LISTENERS {
            self.waiting.push(Check {
                id,
                listener,
                hosts,
                rounds: 0,
                checksum: 0,
                is_shared: false,
                guards_differ: false,
            });
        }
    }

    /// Adds a warning that needs no check.
    pub(super) fn queue(&mut self, warning: Option<Message>) {
        if self.ready.len() < piko_tunnel::limits::MAX_LISTENERS {
            self.ready.extend(warning);
        }
    }

    /// Waits for the next warning. It is cancel safe.
    pub(super) async fn next(&mut self, shared: &Arc<PortState>) -> Message {
        loop {
            if let Some(warning) = self.ready.pop() {
                return warning;
            }
            if let Some(round) = &mut self.round {
                let (unfinished, ready) = round.await.unwrap_or_default();
                for check in unfinished {
                    let is_waiting = check.rounds <= LAST_COMPARISON || !check.hosts.is_empty();
                    if is_waiting { self.waiting.push(check) } else { self.watched.push(check) }
                }
                self.round = None;
                self.ready = ready;
            } else if self.waiting.is_empty() && self.watched.is_empty() {
                // This frees the memory of the lists.
                *self = Warnings::default();
                return std::future::pending().await;
            } else if self.waiting.is_empty() {
                self.next_watch.get_or_insert_with(|| Box::pin(sleep(WATCH_INTERVAL))).await;
                self.next_watch = None;
                self.requeue_changed(shared);
            } else {
                let task = tokio::spawn(round(std::mem::take(&mut self.waiting), shared.clone()));
                self.round = Some(AbortOnDropHandle::new(task));
            }
        }
    }

    /// Schedules another comparison for each watched listener whose endpoint has gained or lost an agent. That round
    /// also drops the listeners that have closed.
    fn requeue_changed(&mut self, shared: &PortState) {
        let has_changed = |check: &mut Check| {
            let listener = check.listener.describe();
            listener.is_none_or(|(route, ..)| shared.registry.agents_checksum(&route) != check.checksum)
        };
        let changed = self.watched.extract_if(.., has_changed);
        self.waiting.extend(changed.map(|check| Check { rounds: LAST_COMPARISON, ..check }));
    }
}

/// Returns the warning for a listener whose IP list the node may not be able to enforce, and logs the first one.
pub(super) fn address_warning(
    snapshot: &Snapshot,
    id: u64,
    policy: Option<&ListenerPolicy>,
) -> Option<Message> {
    if policy?.allow_ips.is_empty() {
        return None;
    }
    let problem = address_problem(&snapshot.trusted_proxies)?;
    snapshot.trust_warning.log_once(&problem);
    let message = format!("on the node, allow_ips {problem}");
    Some(Message::Warning { id, code: UNTRUSTED_ADDRESS.into(), message })
}

/// Runs one round of checks. Returns those that are unfinished, and the warnings.
async fn round(checks: Vec<Check>, shared: Arc<PortState>) -> (Vec<Check>, Vec<Message>) {
    sleep(INTERVAL).await;
    let mut unfinished = Vec::new();
    let mut warnings = Vec::new();
    let mut availability = availability(&shared);
    for mut check in checks {
        consume_budget().await;
        let Some((route, agent, guards)) = check.listener.describe() else { continue };
        if matches!(check.rounds, 0 | LAST_COMPARISON) && !check.guards_differ {
            check.checksum = shared.registry.agents_checksum(&route);
            let siblings = siblings::find(&shared, &route, agent).await;
            check.compare(&route, guards, siblings, &mut warnings);
        }
        check.poll_certificates(&mut availability, &mut warnings);

        let is_watched = guards != Guards::default() && !check.guards_differ;
        if check.rounds < LAST_COMPARISON || !check.hosts.is_empty() || is_watched {
            unfinished.push(Check { rounds: check.rounds + 1, ..check });
        }
    }
    (unfinished, warnings)
}

impl Check {
    /// Adds a warning, once each, if another agent serves the endpoint or guards it differently.
    fn compare(&mut self, route: &RouteId, guards: Guards, siblings: Siblings, warnings: &mut Vec<Message>) {
        if siblings.is_serving && !self.is_shared {
            self.is_shared = true;
            let message = "another agent serves this endpoint too, and gets some of its requests";
            warnings.push(warning(self.id, ENDPOINT_SHARED, message));
        }
        // A listener without guards sorts first, so it is the one that the warning describes.
        if let Some(other) = siblings.guards.into_iter().find(|other| *other != guards) {
            self.guards_differ = true;
            warn!(endpoint = %route, "the agents of this endpoint differ in basic_auth, allow_ips or logins");
            warnings.push(warning(self.id, GUARDS_DIFFER, difference(guards, other)));
        }
    }

    /// Keeps only the hosts whose certificates may still arrive, and adds a warning for each that has failed.
    fn poll_certificates(
        &mut self,
        mut availability: impl FnMut(&str) -> Availability,
        warnings: &mut Vec<Message>,
    ) {
        self.hosts.retain(|host| match availability(host) {
            Availability::Valid => false,
            // The scheduler takes a moment to notice a name.
            Availability::Unmanaged => self.rounds < 2 * LAST_COMPARISON,
            Availability::Pending => self.rounds < MAX_ROUNDS,
            Availability::Failed(message) => {
                warnings.push(warning(self.id, NO_CERTIFICATE, &message));
                false
            }
        });
    }
}

fn warning(id: u64, code: &str, message: &str) -> Message {
    Message::Warning { id, code: code.into(), message: message.into() }
}

/// Returns a function that looks up the state of a host's certificate.
pub(super) fn availability(shared: &PortState) -> impl FnMut(&str) -> Availability + use<> {
    let mut lookup = shared.options.certificates.as_ref().and_then(|all| all.lookup());
    move |host| lookup.as_mut().map_or(Availability::Valid, |lookup| lookup.of(host))
}

/// Returns the text of a [`GUARDS_DIFFER`] warning.
fn difference(own: Guards, other: Guards) -> &'static str {
    if other == Guards::default() {
        "another agent serves this endpoint without basic_auth, allow_ips or logins, so its requests bypass this \
         agent's guards; stop that agent, or give it the same guards"
    } else if own == Guards::default() {
        "another agent guards this endpoint with basic_auth, allow_ips or logins, and requests to this agent bypass \
         those guards; give both agents the same"
    } else {
        "another agent serves this endpoint with other guards (basic_auth, allow_ips, logins), and a request meets \
         only those of one agent; give both agents the same"
    }
}
