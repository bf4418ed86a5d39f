//! Pinned connections for connection-based authentication (NTLM, Negotiate). Each serves exactly one client connection,
//! whose requests take turns on it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

use crate::client::request::ClientId;

/// A pinned connection between requests.
pub(crate) struct IdlePinned<L> {
    conn: Box<L>,
    expires: Instant,
}

/// Exclusive access to a client's slot, to which the connection is returned.
pub(crate) type PinGuard<L> = OwnedMutexGuard<Option<IdlePinned<L>>>;

/// A client's slot, shared with the requests that wait for it.
type Slot<L> = Arc<AsyncMutex<Option<IdlePinned<L>>>>;

/// The pinned connections of one service, by client.
pub(crate) struct PinnedConnections<L> {
    slots: Mutex<HashMap<ClientId, Slot<L>>>,
    /// This wakes [`PinnedConnections::evict_idle`] when a slot is created or a connection is returned.
    changed: Notify,
}

impl<L> Default for PinnedConnections<L> {
    fn default() -> Self {
        PinnedConnections { slots: Mutex::default(), changed: Notify::new() }
    }
}

impl<L> PinnedConnections<L> {
    /// Locks a client's slot and takes its connection, if it has a live one. If the request `begins_login`, the slot is
    /// created as needed and may be empty. Any other request gets `None` unless there is a connection.
    pub(crate) async fn take(
        &self,
        client: &ClientId,
        begins_login: bool,
    ) -> Option<(PinGuard<L>, Option<Box<L>>)> {
        let slot = {
            let mut pinned = self.slots.lock();
            match pinned.get(client) {
                Some(slot) => slot.clone(),
                None if begins_login => {
                    // This prompts the eviction of empty slots.
                    self.changed.notify_one();
                    pinned.entry(client.clone()).or_default().clone()
                }
                None => return None,
            }
        };
        // The map is unlocked here, because this may wait for an entire request.
        let mut pin_guard = slot.lock_owned().await;
        let idle = pin_guard.take().filter(|idle| Instant::now() < idle.expires);
        match idle {
            Some(idle) => Some((pin_guard, Some(idle.conn))),
            None if begins_login => Some((pin_guard, None)),
            None => None,
        }
    }

    /// Returns a connection to its slot. `max` bounds the number of idle pinned connections.
    pub(crate) fn put(&self, mut pin_guard: PinGuard<L>, conn: Box<L>, idle_timeout: Duration, max: usize) {
        *pin_guard = Some(IdlePinned { conn, expires: Instant::now() + idle_timeout });
        // Unlock first, or the search below would skip this slot as in use.
        drop(pin_guard);
        self.changed.notify_one();
        let mut pinned = self.slots.lock();
        if pinned.len() <= max {
            return;
        }
        // Evict the oldest, so that clients that authenticate and never return cannot lock others out.
        let expires = |slot: &Slot<L>| slot.try_lock().ok()?.as_ref().map(|idle| idle.expires);
        let waiting = pinned.iter().filter_map(|(client, slot)| Some((expires(slot)?, client)));
        let oldest = waiting.min_by_key(|(expires, _)| *expires).map(|(_, client)| client.clone());
        if let Some(client) = oldest {
            pinned.remove(&client);
        }
    }

    /// Closes expired connections and removes empty slots. Never returns.
    pub(crate) async fn evict_idle(&self) {
        loop {
            match self.close_expired(Instant::now()) {
                Some(next) => sleep_until(next).await,
                None => self.changed.notified().await,
            }
        }
    }

    /// Closes expired connections and returns the next expiry, if any.
    pub(crate) fn close_expired(&self, now: Instant) -> Option<Instant> {
        let mut expired = Vec::new();
        let mut next: Option<Instant> = None;
        self.slots.lock().retain(|_, slot| {
            // A locked slot belongs to a request that is in flight or waiting.
            let Ok(mut idle) = slot.try_lock() else { return true };
            match idle.take() {
                Some(waiting) if now < waiting.expires => {
                    next = Some(next.map_or(waiting.expires, |next| next.min(waiting.expires)));
                    *idle = Some(waiting);
                    true
                }
                stale => {
                    expired.extend(stale);
                    false
                }
            }
        });
        // Close outside the lock: each is a system call.
        drop(expired);
        next
    }
}
