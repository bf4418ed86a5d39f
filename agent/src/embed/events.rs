//! A subscription to an agent's events.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::sync::broadcast::error::RecvError;

use super::running::State;
use crate::agent::Event;

/// The events of an agent, from [`Handle::events`](crate::Handle::events). This type implements [`Stream`].
///
/// The first event describes the agent's current state, if it has reported one yet. A reader that falls more than 64
/// events behind loses the oldest. A subscription does not keep the agent running.
pub struct Events(Pin<Box<dyn Stream<Item = Event> + Send + Sync>>);

impl Events {
    pub(super) fn new(state: &State) -> Events {
        let State::Running { events, current } = state else { return Events(Box::pin(stream::empty())) };
        let later = stream::unfold(events.subscribe(), |mut events| async move {
            loop {
                match events.recv().await {
                    Ok(event) => return Some((event, events)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
        });
        Events(Box::pin(stream::iter(current.clone()).chain(later).fuse()))
    }

    /// Returns the next event, or `None` once the agent has stopped. Cancel safe.
    pub async fn recv(&mut self) -> Option<Event> {
        self.0.next().await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.0.as_mut().poll_next(cx)
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}
