//! Notifications of configuration and plugin changes, for the tunnels of Go agents.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// The interval between checks for a plugin whose file was replaced, which may change its hooks.
const PLUGIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The channel on which the tunnels of Go agents learn that their protocols may have changed.
#[derive(Default)]
pub(crate) struct Reloads {
    changed: watch::Sender<()>,
    /// The signal that wakes [`Reloads::watch_plugins`], which sleeps while nobody subscribes.
    subscribed: Notify,
}

impl Reloads {
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        let receiver = self.changed.subscribe();
        self.subscribed.notify_one();
        receiver
    }

    pub(crate) fn notify(&self) {
        self.changed.send_replace(());
    }

    /// Notifies the subscribers whenever `current` returns another chain. Without subscribers, it sets no timer.
    pub(crate) async fn watch_plugins<T>(&self, current: impl Fn() -> Option<Arc<T>>) -> Infallible {
        // The reference is weak, so that a replaced chain is unloaded. It still keeps the address from being reused.
        let current = move || current().as_ref().map(Arc::downgrade).unwrap_or_default();
        let mut known = current();
        loop {
            while self.changed.is_closed() {
                self.subscribed.notified().await;
            }
            sleep(PLUGIN_CHECK_INTERVAL).await;
            let chain = current();
            if !chain.ptr_eq(&known) {
                known = chain;
                self.notify();
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn plugins_are_checked_only_while_a_go_agent_is_connected() {
        let reloads = Reloads::default();
        let checks = Cell::new(0_u32);
        let chain = RefCell::new(None);
        let mut watching = pin!(reloads.watch_plugins::<u8>(|| {
            checks.set(checks.get() + 1);
            chain.borrow().clone()
        }));
        let period = PLUGIN_CHECK_INTERVAL * 10;
        assert!(timeout(period, &mut watching).await.is_err());
        assert_eq!(checks.take(), 1);

        let receiver = reloads.subscribe();
        assert!(timeout(period, &mut watching).await.is_err());
        assert!(!receiver.has_changed().unwrap());
        *chain.borrow_mut() = Some(Arc::new(1_u8));
        assert!(timeout(period, &mut watching).await.is_err());
        assert!(receiver.has_changed().unwrap());

        drop(receiver);
        checks.set(0);
        assert!(timeout(period, &mut watching).await.is_err());
        assert!(checks.get() <= 1, "only the timer that was already set fires");
    }
}
