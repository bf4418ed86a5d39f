//! The engine's containers, with the facts that its list lacks.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::containers::{Container, Details};
use super::engine::{Engine, EngineError, Event};
use super::services::Services;
use crate::reconcile::listing::Listing;

/// A container that outlives its stop signal for this long, and for its own stop timeout, has ignored it.
const MAX_STOP: Duration = Duration::from_secs(30);
/// The time that one listing may spend on inspection. The next listing continues where it stopped.
const INSPECTION_BUDGET: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Inventory {
    containers: Vec<Container>,
    pub(super) services: Services,
}

impl Inventory {
    pub(super) async fn refresh(&mut self, engine: &Engine<'_>) -> Result<(), EngineError> {
        let mut containers = engine.containers(self.services.has_stopped()).await?;
        let known: HashMap<_, _> =
            self.containers.iter().map(|container| (&container.id, container)).collect();
        let began = Instant::now();
        for container in containers.iter_mut().filter(|container| container.is_service()) {
            if let Some(known) = known.get(&container.id) {
                let timeout = known.details.as_ref().map(Details::stop_timeout).unwrap_or_default();
                container.signaled_at = known.signaled_at.filter(|at| at.elapsed() < timeout.max(MAX_STOP));
                container.details.clone_from(&known.details);
            }
            if container.details.is_none() && began.elapsed() < INSPECTION_BUDGET {
                container.details = engine.inspect(&container.id).await;
            }
        }
        self.containers = containers;
        Ok(())
    }

    /// Returns whether the event is a container's stop signal or exit. The engine's list shows both too late.
    pub(super) fn on_event(&mut self, Event { action, actor }: &Event) -> bool {
        let Some(container) = self.containers.iter_mut().find(|container| container.id == actor.id) else {
            return false;
        };
        let is_stop = action == "die" || (action == "kill" && container.stops_at(&actor.attributes.signal));
        if is_stop || action == "start" {
            container.signaled_at = is_stop.then(Instant::now);
        }
        is_stop
    }

    /// Forgets the stop signals after a gap in the events, in which a container may have started again.
    pub(super) fn forget_signals(&mut self) {
        for container in &mut self.containers {
            container.signaled_at = None;
        }
    }

    pub(super) fn listing(&mut self, network: &str) -> Listing {
        self.services.listing(&self.containers, network, Instant::now())
    }
}
