//! Service connections that are logged in (NTLM, Negotiate): each belongs to one client's connection, and serves no
//! other. Its client's next request waits until it has come back from the one before.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

use crate::client::request::ClientId;

/// A client's connection, when it is not in use.
pub(crate) struct IdlePinned<L> {
    conn: Box<L>,
    expires: Instant,
}

/// The right to use a client's connection, and the place it comes back to.
pub(crate) type PinGuard<L> = OwnedMutexGuard<Option<IdlePinned<L>>>;

/// A client's seat, for those that wait for it.
type Slot<L> = Arc<AsyncMutex<Option<IdlePinned<L>>>>;

/// The seats of one service's clients.
pub(crate) struct PinnedConnections<L> {
    slots: Mutex<HashMap<ClientId, Slot<L>>>,
    /// A seat was given, or a connection came back to one.
    changed: Notify,
}

impl<L> Default for PinnedConnections<L> {
    fn default() -> Self {
        PinnedConnections { slots: Mutex::default(), changed: Notify::new() }
    }
}

impl<L> PinnedConnections<L> {
    /// A client's seat and the connection in it. `begin`: a login begins with this request, so there is one from
    /// now on. Otherwise none where no login has begun, or what it left has gone.
    pub(crate) async fn take(&self, client: &ClientId, begin: bool) -> Option<(PinGuard<L>, Option<Box<L>>)> {
        let slot = {
            let mut pinned = self.slots.lock();
            match pinned.get(client) {
                Some(slot) => slot.clone(),
                None if begin => {
                    // Those that were left empty go now.
                    self.changed.notify_one();
                    pinned.entry(client.clone()).or_default().clone()
                }
                None => return None,
            }
        };
        // Without the map's lock: this may wait for a whole request.
        let mut pin_guard = slot.lock_owned().await;
        let idle = pin_guard.take().filter(|idle| Instant::now() < idle.expires);
        (begin || idle.is_some()).then(|| (pin_guard, idle.map(|idle| idle.conn)))
    }

    /// Takes a connection back into its seat. `most`: connections that may wait in seats.
    pub(crate) fn put(&self, mut pin_guard: PinGuard<L>, conn: Box<L>, idle_timeout: Duration, max: usize) {
        *pin_guard = Some(IdlePinned { conn, expires: Instant::now() + idle_timeout });
        // First: `until` below would take this seat for one in use.
        drop(pin_guard);
        self.changed.notify_one();
        let mut pinned = self.slots.lock();
        if pinned.len() <= max {
            return;
        }
        // The one that has waited longest goes: clients that log in and never come back keep nobody else out.
        let expires = |slot: &Slot<L>| slot.try_lock().ok()?.as_ref().map(|idle| idle.expires);
        let waiting = pinned.iter().filter_map(|(client, slot)| Some((expires(slot)?, client)));
        if let Some(client) = waiting.min_by_key(|(expires, _)| *expires).map(|(_, client)| client.clone()) {
            pinned.remove(&client);
        }
    }

    /// Closes what has waited its time, and gives up empty seats. Never ends.
    pub(crate) async fn evict_idle(&self) {
        loop {
            match self.close_expired(Instant::now()) {
                Some(next) => sleep_until(next).await,
                None => self.changed.notified().await,
            }
        }
    }

    /// When to come again: none if no connection waits.
    fn close_expired(&self, now: Instant) -> Option<Instant> {
        let mut expired = Vec::new();
        let mut next: Option<Instant> = None;
        self.slots.lock().retain(|_, slot| {
            // Held: its request is under way, or another waits for it.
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
        // Closing is a system call each: not under the lock.
        drop(expired);
        next
    }
}
