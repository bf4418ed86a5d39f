//! The handover of a stopping agent's endpoints to other agents, which [`piko_tunnel::control::Message::Leaving`]
//! starts.

use std::collections::HashMap;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::route::registry::Registration;

/// The time between searches for a replacement. By the first search, other nodes have reported that the agent's tunnels
/// to them are a last resort too.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How far an agent's shutdown has come.
#[derive(Default)]
pub(super) enum Handover {
    #[default]
    NotStarted,
    /// The agent is leaving, and the timer fires at the next search for a replacement.
    Unreplaced(Pin<Box<Sleep>>),
    /// Every listener has a replacement.
    Replaced,
}

impl Handover {
    /// Makes the listeners a last resort. Only the first call counts, which bounds the work that an agent can cause.
    pub(super) fn start(&mut self, listeners: &mut HashMap<u64, Registration>) {
        if matches!(self, Handover::NotStarted) {
            for listener in listeners.values_mut() {
                listener.demote();
            }
            *self = Handover::Unreplaced(Box::pin(sleep(CHECK_INTERVAL)));
        }
    }

    /// Waits until every listener has a replacement. It completes only once, and is cancel safe.
    pub(super) async fn replaced(&mut self, listeners: &HashMap<u64, Registration>) {
        while let Handover::Unreplaced(timer) = self {
            timer.as_mut().await;
            timer.set(sleep(CHECK_INTERVAL));
            if !listeners.is_empty() && listeners.values().all(Registration::has_replacement) {
                *self = Handover::Replaced;
                return;
            }
        }
        std::future::pending().await
    }
}
