//! Idle connections of a service that may not keep them.
//!
//! Some services close each connection right behind its answer and do not say so. A request that meets the close is lost,
//! unless it can be sent again. So one that cannot waits for a moment whether the connection closes, until the service has
//! answered once more on one that had been idle. A new connection instead would be no help where a service serves one at a
//! time: it would wait for the idle one to end.

use std::sync::atomic::Ordering::Relaxed;

use super::{Pool, ServiceAnswer};
use crate::client::body::Body;
use crate::client::error::NoAnswer;
use crate::client::h1::Link;
use crate::client::request::Criteria;
use crate::limits::SETTLE;

impl Pool {
    /// Would a request be lost if its idle connection closed now, and may it?
    pub(super) fn is_doubtful(&self, ask: &Criteria) -> bool {
        !self.keeps_idle.load(Relaxed) && !ask.repeatable()
    }

    /// On an idle connection that may be about to close.
    pub(super) async fn on_doubtful_link(
        &self,
        mut link: Box<Link>,
        ask: Box<Criteria>,
        body: Body,
    ) -> Result<ServiceAnswer, NoAnswer> {
        link.watch(SETTLE).await;
        self.on_idle_link(link, ask, body).await
    }

    /// Takes note of whether an idle connection served one more request.
    pub(super) fn note_idle(&self, kept: bool) {
        // All threads read it: it is written only when it changes.
        if self.keeps_idle.load(Relaxed) != kept {
            self.keeps_idle.store(kept, Relaxed);
        }
    }
}
