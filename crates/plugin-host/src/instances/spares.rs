//! Instances that are initialized ahead of demand, so that no request waits for a slow `init`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::timeout;

use crate::instances::instance::Instance;
use crate::instances::pool::Pool;

impl Pool {
    /// Takes an idle instance, and replaces it in the background. If none is idle, waits for as long as `init` would
    /// take.
    pub(crate) async fn take_spare(self: &Arc<Self>) -> Option<Box<Instance>> {
        let take = async {
            loop {
                let available = self.spares.available.notified();
                let instance = self.idle.take();
                self.prepare_spares();
                if instance.is_some() || self.idle.count().is_none() {
                    return instance;
                }
                available.await;
            }
        };
        timeout(self.spares.init_time, take).await.ok().flatten()
    }

    fn lacks_spares(&self) -> bool {
        self.idle.count().is_some_and(|idle| idle < self.spares.count)
    }

    /// Creates the missing spares on the slow threads, one at a time.
    pub(crate) fn prepare_spares(self: &Arc<Self>) {
        if !self.lacks_spares() {
            return;
        }
        let was_preparing = self.spares.is_preparing.swap(true, Relaxed);
        if was_preparing {
            return;
        }

        let pool = self.clone();
        self.factory.shared.env.runtime.spawn(async move {
            let _ticking = pool.runtime.ticking();
            let creator = pool.clone();
            let create = async move {
                while creator.lacks_spares() {
                    // The error can be dropped, because a call that finds no instance creates one itself and reports
                    // the failure.
                    let instance = creator.factory.create().await.ok()?;
                    creator.idle.put(instance);
                    creator.spares.available.notify_one();
                }
                Some(())
            };

            let is_complete = matches!(pool.runtime.run_slow(create).await, Ok(Some(())));
            pool.spares.is_preparing.store(false, Relaxed);
            // A call that took a spare after the last check has left its replacement to this task.
            if is_complete {
                pool.prepare_spares();
            }
        });
    }
}
