//! The mock node's state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::Response;
use crate::fetch::{ErrorKind, FetchRequest};
use crate::log::Level;

type Handler = Rc<dyn Fn(&FetchRequest) -> Result<Response, ErrorKind>>;

#[derive(Default)]
pub(super) struct Node {
    pub backends: BTreeMap<String, Handler>,
    pub fetches: BTreeMap<String, Vec<FetchRequest>>,
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub files: BTreeMap<String, Vec<u8>>,
    pub upstreams: BTreeMap<String, u32>,
    pub upstream_ids: BTreeMap<String, Vec<String>>,
    pub metrics: BTreeMap<String, u64>,
    pub logs: Vec<(Level, String)>,
    pub wall: Duration,
    pub monotonic: Duration,
    /// The number of random bytes returned so far, from which the next byte is derived.
    pub random: u64,
    pub cache: BTreeMap<String, Entry>,
    pub kv: BTreeMap<String, Entry>,
    pub store_down: bool,
    pub trailers: Vec<(String, Vec<u8>)>,
    /// Whether a transform has ended its body early.
    pub is_finished: bool,
}

pub(super) struct Entry {
    pub value: Vec<u8>,
    /// The time on the monotonic clock at which the entry expires, if it ever does.
    expires: Option<Duration>,
}

impl Node {
    pub fn new() -> Self {
        Node { wall: Duration::from_secs(1_700_000_000), ..Node::default() }
    }

    pub fn entry(&self, value: &[u8], ttl_ms: Option<u64>) -> Entry {
        Entry {
            value: value.to_vec(),
            expires: ttl_ms.map(|ttl| self.monotonic + Duration::from_millis(ttl)),
        }
    }
}

thread_local! {
    static NODE: RefCell<Node> = RefCell::new(Node::new());
}

/// Runs `f` on this thread's node, after removing expired entries.
pub(super) fn with<T>(f: impl FnOnce(&mut Node) -> T) -> T {
    NODE.with_borrow_mut(|node| {
        for entries in [&mut node.cache, &mut node.kv] {
            entries.retain(|_, entry| entry.expires.is_none_or(|at| at > node.monotonic));
        }
        f(node)
    })
}
