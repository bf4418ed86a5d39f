//! The ordered plugin chain that requests and responses pass through.

use std::sync::Arc;

use http::StatusCode;
use smol_str::SmolStr;

use crate::head::{RequestHead, ResponseHead};
use crate::overlay::{Answer, Edit};
use crate::version::{Step, Version};

/// The loaded plugins, in order. Immutable: a reload builds a new chain.
#[derive(Default)]
pub struct Chain {
    pub(crate) plugins: Vec<Arc<Version>>,
}

/// The chain's decision on a request.
pub enum Outcome {
    /// The request continues with these changes.
    Next {
        /// Header edits, in order.
        edits: Vec<Edit>,
        /// The target endpoint. `None` if neither the client nor a plugin named one.
        endpoint: Option<SmolStr>,
    },
    /// A plugin responded. The request reaches neither later plugins nor an upstream.
    Answer(Answer),
    /// A plugin with `on_error: deny` failed.
    Failed,
}

/// The plugins that saw a request, retained for its response.
pub struct ResponseChain {
    chain: Arc<Chain>,
    visited: u64,
}

impl Chain {
    /// Whether there are no plugins, so the caller can skip copying heads.
    pub fn is_empty(&self) -> bool {
        self.plugins.is_empty()
    }

    /// The names of the plugins that match this endpoint, in order. Ignores rerouting by earlier plugins.
    pub fn seeing(&self, endpoint: Option<&str>) -> Vec<String> {
        let seeing = self.plugins.iter().filter(|plugin| plugin.matches(endpoint));
        seeing.map(|plugin| plugin.config.name.clone()).collect()
    }

    /// Runs the request hooks in order. Each sees the changes of those before it.
    pub async fn on_request(self: Arc<Self>, head: RequestHead) -> (Outcome, ResponseChain) {
        let mut response_chain = ResponseChain { chain: self, visited: 0 };
        let plugins = &response_chain.chain.plugins;
        let mut head = Arc::new(head);
        let mut all = Vec::new();
        for (i, plugin) in plugins.iter().enumerate() {
            if !plugin.matches(head.endpoint.as_deref()) {
                continue;
            }
            // Mark plugins without a request hook too, so their response hook runs.
            response_chain.visited |= 1 << i;
            if !plugin.hooks().request {
                continue;
            }
            match plugin.on_request(&head).await {
                Step::Next { edits, endpoint } => {
                    let last = !plugins[i + 1..].iter().any(|later| later.matches(endpoint.as_deref()));
                    let head = Arc::make_mut(&mut head);
                    // Copy and edit the headers only if a later plugin will read them.
                    if !edits.is_empty() && !last {
                        let headers = Arc::make_mut(&mut head.headers);
                        edits.iter().for_each(|edit| edit.clone().apply(headers));
                    }
                    head.endpoint = endpoint;
                    // Usually only one plugin makes edits, so its list can be moved.
                    if all.is_empty() {
                        all = edits;
                    } else {
                        all.extend(edits);
                    }
                }
                Step::Skip => {}
                Step::Answer(answer) => return (Outcome::Answer(answer), response_chain),
                Step::Deny => return (Outcome::Failed, response_chain),
            }
        }
        (Outcome::Next { edits: all, endpoint: head.endpoint.clone() }, response_chain)
    }
}

impl ResponseChain {
    /// The last plugin that saw the request. If the chain stopped early, this is the one that responded or failed.
    pub fn last(&self) -> Option<&str> {
        let last = self.visited.checked_ilog2()?;
        Some(&self.chain.plugins[last as usize].config.name)
    }

    /// Whether any plugin that saw the request has a response hook.
    pub fn wants_response(&self) -> bool {
        self.chain.plugins.iter().enumerate().any(|(i, plugin)| self.sees_response(i, plugin))
    }

    fn sees_response(&self, i: usize, plugin: &Version) -> bool {
        self.visited & (1 << i) != 0 && plugin.hooks().response
    }

    /// Runs the response hooks in reverse order. Returns `None` if a plugin with `on_error: deny` failed.
    pub async fn on_response(&self, mut head: ResponseHead) -> Option<(StatusCode, Vec<Edit>)> {
        let mut all = Vec::new();
        for (i, plugin) in self.chain.plugins.iter().enumerate().rev() {
            if !self.sees_response(i, plugin) {
                continue;
            }
            let Some(subject) = plugin.on_response(&head).await.ok()? else { continue };
            head.status = subject.status;
            let headers = Arc::make_mut(&mut head.headers);
            subject.overlay.edits.iter().for_each(|edit| edit.clone().apply(headers));
            all.extend(subject.overlay.edits);
        }
        Some((head.status, all))
    }
}
