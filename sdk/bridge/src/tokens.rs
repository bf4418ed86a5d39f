//! Requests for a token, which the host's token provider responds to.

use std::collections::HashMap;
use std::error::Error;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::events::Event;
use crate::queue::Sender;

#[derive(Default)]
pub(crate) struct TokenRequests {
    next_id: AtomicU32,
    pending: Mutex<HashMap<u32, oneshot::Sender<Result<String, String>>>>,
}

impl TokenRequests {
    pub(crate) async fn request(
        &self,
        events: &Sender<Event>,
    ) -> Result<String, Box<dyn Error + Send + Sync>> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            // Requests that timed out, because the provider never returned.
            pending.retain(|_, sender| !sender.is_closed());
            pending.insert(id, sender);
        }
        events.send(Event::Token { id }).await;
        Ok(response.await??)
    }

    pub(crate) fn respond(&self, id: u32, token: Result<String, String>) {
        if let Some(sender) = self.pending.lock().remove(&id) {
            let _ = sender.send(token);
        }
    }
}
