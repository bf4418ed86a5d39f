//! The events that a listener sends to the host, as JSON.

use piko_agent::MIN_RETRY_DELAY;
use serde::Serialize;

use crate::error::Error;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    /// A node has confirmed the listener for the first time.
    Ready {
        grace_period_ms: u128,
    },
    /// The agent needs a token. The host responds with the same `id`.
    Token {
        id: u32,
    },
    /// The last event.
    Closed {
        error: Option<Error>,
    },
    Connected {
        node_id: String,
    },
    Failed {
        reason: String,
        attempts: u32,
        delay_ms: u128,
    },
    Disconnected {
        reason: String,
    },
}

impl From<piko_agent::Event> for Event {
    fn from(event: piko_agent::Event) -> Event {
        match event {
            piko_agent::Event::Connected { node_id, public } => {
                match public.into_values().find_map(|public| public.refused) {
                    Some(reason) => {
                        Event::Failed { reason, attempts: 1, delay_ms: MIN_RETRY_DELAY.as_millis() }
                    }
                    None => Event::Connected { node_id: node_id.to_string() },
                }
            }
            piko_agent::Event::Failed { reason, tries, pause } => {
                Event::Failed { reason, attempts: tries, delay_ms: pause.as_millis() }
            }
            piko_agent::Event::Disconnected { reason } => Event::Disconnected { reason },
        }
    }
}
