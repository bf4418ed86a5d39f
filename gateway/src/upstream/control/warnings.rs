//! The checks behind [`Message::Warning`]. They run after a listener's registration, and never delay it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::control::{
    ENDPOINT_SHARED, GUARDS_DIFFER, ListenerPolicy, Message, NO_CERTIFICATE, UNTRUSTED_ADDRESS,
};
use tokio::task::coop::consume_budget;
use tokio::time::{Sleep, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::siblings;
use crate::config::exposure::address_problem;
use crate::replicated::certificates::Availability;
use crate::route::registry::siblings::{Guards, WeakListener};
use crate::snapshot::Snapshot;
use crate::upstream::state::Shared;

/// Time before each round. It also lets [`Message::BasicAuth`] arrive.
const INTERVAL: Duration = Duration::from_millis(750);
/// A listener is compared in its first round, and again in this one, when gossip has brought any agent that started at
/// the same time.
const LAST_COMPARISON: u16 = 4;
/// A pending certificate is watched for about ten minutes.
const MAX_ROUNDS: u16 = 800;
/// How often a listener with guards looks for a change of its endpoint's agents, which starts another comparison.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// The listeners of one tunnel that are still being checked.
#[derive(Default)]
pub(super) struct Warnings {
    waiting: Vec<Check>,
    /// Those with guards, which a later agent could bypass.
    watched: Vec<Check>,
    next_watch: Option<Pin<Box<Sleep>>>,
    /// A task, so that a tunnel that is blocked on its agent holds no permit for queries.
    round: Option<AbortOnDropHandle<(Vec<Check>, Vec<Message>)>>,
    ready: Vec<Message>,
}

struct Check {
    id: u64,
    listener: WeakListener,
    /// Those whose certificates are pending.
    hosts: Vec<String>,
    rounds: u16,
    /// Of the endpoint's agents, at the last comparison.
    checksum: u32,
    is_shared: bool,
    guards_differ: bool,
}

impl Warnings {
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

    /// Waits for the next warning. Cancel safe.
    pub(super) async fn next(&mut self, shared: &Arc<Shared>) -> Message {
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

    fn requeue_changed(&mut self, shared: &Shared) {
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

/// Returns the unfinished checks, and the warnings.
async fn round(checks: Vec<Check>, shared: Arc<Shared>) -> (Vec<Check>, Vec<Message>) {
    sleep(INTERVAL).await;
    let mut unfinished = Vec::new();
    let mut warnings = Vec::new();
    let mut availability = availability(&shared);
    for mut check in checks {
        consume_budget().await;
        let Some((route, agent, guards)) = check.listener.describe() else { continue };
        let mut report = |code: &str, message: &str| {
            warnings.push(Message::Warning { id: check.id, code: code.into(), message: message.into() });
        };
        if matches!(check.rounds, 0 | LAST_COMPARISON) && !check.guards_differ {
            check.checksum = shared.registry.agents_checksum(&route);
            let siblings = siblings::find(&shared, &route, agent).await;
            if siblings.is_serving && !std::mem::replace(&mut check.is_shared, true) {
                report(
                    ENDPOINT_SHARED,
                    "another agent serves this endpoint too, and gets some of its requests",
                );
            }
            // An open listener comes first.
            if let Some(other) = siblings.guards.into_iter().find(|other| *other != guards) {
                check.guards_differ = true;
                warn!(endpoint = %route, "the agents of this endpoint differ in basic_auth, allow_ips or logins");
                report(GUARDS_DIFFER, difference(guards, other));
            }
        }
        check.hosts.retain(|host| match availability(host) {
            Availability::Valid => false,
            // The scheduler takes a moment to notice a name.
            Availability::Unmanaged => check.rounds < 2 * LAST_COMPARISON,
            Availability::Pending => check.rounds < MAX_ROUNDS,
            Availability::Failed(message) => {
                report(NO_CERTIFICATE, &message);
                false
            }
        });
        let is_watched = guards != Guards::default() && !check.guards_differ;
        if check.rounds < LAST_COMPARISON || !check.hosts.is_empty() || is_watched {
            unfinished.push(Check { rounds: check.rounds + 1, ..check });
        }
    }
    (unfinished, warnings)
}

/// Looks up the certificates of hosts.
pub(super) fn availability(shared: &Shared) -> impl FnMut(&str) -> Availability + use<> {
    let mut lookup = shared.options.certificates.as_ref().and_then(|all| all.lookup());
    move |host| lookup.as_mut().map_or(Availability::Valid, |lookup| lookup.of(host))
}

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
