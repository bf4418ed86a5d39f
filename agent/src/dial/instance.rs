//! A name that an agent keeps across restarts, by which nodes close the suspended tunnels of its previous process.
//!
//! No two live agents may share one. Each therefore holds a numbered socket in Linux's abstract namespace, which the kernel
//! frees with the process. On other systems an agent has no such name, and its old tunnels time out.

use std::hash::Hash;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{HeaderMap, HeaderValue};
use piko_tunnel::resume::handshake::{INSTANCE, STARTED};

#[derive(Default)]
pub(crate) struct Instance {
    name: Option<u64>,
    /// Whether a node has learned that this process has started.
    is_announced: AtomicBool,
    #[cfg(target_os = "linux")]
    _socket: Option<std::os::unix::net::UnixDatagram>,
}

impl Instance {
    /// Claims a name. `identity` distinguishes the agent from the others on its host.
    #[cfg(target_os = "linux")]
    pub(crate) fn new(identity: impl Hash) -> Instance {
        use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
        use std::os::linux::net::SocketAddrExt as _;
        use std::os::unix::net::{SocketAddr, UnixDatagram};

        /// The maximum number of identical agents on one host that get a name.
        const MAX_REPLICAS: u8 = 16;

        let host = (std::fs::read("/etc/machine-id").ok(), std::fs::read_link("/proc/self/ns/net").ok());
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let identity = hasher.hash_one((identity, host));
        let claim = |replica| {
            let name = hasher.hash_one((identity, replica));
            let addr = SocketAddr::from_abstract_name(format!("piko-agent-{name:x}")).ok()?;
            Some(Instance {
                name: Some(name),
                _socket: Some(UnixDatagram::bind_addr(&addr).ok()?),
                ..Instance::default()
            })
        };
        (0..MAX_REPLICAS).find_map(claim).unwrap_or_default()
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn new(_: impl Hash) -> Instance {
        Instance::default()
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn named(name: u64) -> Instance {
        Instance { name: Some(name), ..Instance::default() }
    }

    /// Adds the name to a tunnel's handshake.
    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        let Some(name) = self.name else { return };
        headers.insert(INSTANCE, HeaderValue::from(name));
        if !self.is_announced.load(Relaxed) {
            headers.insert(STARTED, HeaderValue::from(1));
        }
    }

    /// Records that a node has accepted a handshake with the name.
    pub(crate) fn announced(&self) {
        self.is_announced.store(true, Relaxed);
    }
}
