//! Tunnels that were lost or suspended. Their nodes may not have noticed, so the next handshake names them.

use std::collections::VecDeque;

use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use piko_tunnel::handshake::MAX_LOST_TUNNELS;
use piko_wire::NodeId;

use super::Bundle;

/// The most recently lost tunnels that have not been reported to a node.
#[derive(Default)]
pub(crate) struct LostTunnels(Mutex<VecDeque<String>>);

impl LostTunnels {
    pub(crate) fn add(&self, node: &NodeId, bundle: &Bundle) {
        let mut lost = self.0.lock();
        lost.truncate(MAX_LOST_TUNNELS - 1);
        lost.push_front(entry(node, bundle));
    }

    pub(crate) fn remove(&self, node: &NodeId, bundle: &Bundle) {
        self.reported(&[entry(node, bundle)]);
    }

    /// Adds the header to a handshake and returns the entries in it.
    pub(crate) fn write(&self, name: HeaderName, headers: &mut HeaderMap) -> Vec<String> {
        let entries = Vec::from(self.0.lock().clone());
        if !entries.is_empty()
            && let Ok(mut list) = HeaderValue::try_from(entries.join(","))
        {
            list.set_sensitive(true);
            headers.insert(name, list);
        }
        entries
    }

    /// Forgets the entries that a node has received.
    pub(crate) fn reported(&self, entries: &[String]) {
        self.0.lock().retain(|entry| !entries.contains(entry));
    }
}

fn entry(node: &NodeId, bundle: &Bundle) -> String {
    format!("{}@{node}", bundle.id.to_str().unwrap_or_default())
}
