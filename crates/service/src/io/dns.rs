//! DNS lookups through the system resolver: one in flight per name, shared by all callers, with a timeout.
//!
//! `getaddrinfo` blocks a thread and cannot be canceled. With a lookup per request, a resolver that does not respond
//! would fill the blocking pool, and names that need no resolver would queue behind it.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The timeout of a lookup. It is long enough for glibc to give up on its first name server (5 s) and query the second,
/// but shorter than a connect timeout.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum number of distinct names in flight, which is half of tokio's blocking pool. `localhost` does not count,
/// so it never queues.
const MAX_LOOKUPS: usize = 256;

/// The result of a lookup, or `None` while it is in flight.
type Outcome = Option<io::Result<Vec<SocketAddr>>>;

static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(MAX_LOOKUPS, Box::new(|host| Ok((host, 0).to_socket_addrs()?.collect()))));

/// Resolves a host name or an IP address (without brackets). Results are not cached.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match host.parse::<IpAddr>() {
        Ok(ip) => Ok(vec![SocketAddr::new(ip, port)]),
        Err(_) => SYSTEM.lookup(host, port, LOOKUP_TIMEOUT).await,
    }
}

type Query = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

struct Resolver {
    query: Query,
    permits: Arc<Semaphore>,
    in_flight: Mutex<HashMap<String, watch::Receiver<Outcome>>>,
}

/// An entry of [`Resolver::in_flight`]. Dropping it removes the entry, also if the runtime shuts down before the lookup
/// runs.
struct InFlight {
    resolver: Arc<Resolver>,
    host: String,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.resolver.in_flight.lock().remove(&self.host);
    }
}

impl Resolver {
    fn new(max_lookups: usize, query: Query) -> Arc<Resolver> {
        Arc::new(Resolver {
            query,
            permits: Arc::new(Semaphore::new(max_lookups)),
            in_flight: Mutex::default(),
        })
    }

    async fn lookup(self: &Arc<Self>, host: &str, port: u16, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        let finished = async {
            let mut outcome = self.join_or_start(host).await;
            // An error means that the lookup was dropped, which leaves `None`.
            let _ = outcome.changed().await;
            outcome
        };
        let Ok(outcome) = timeout(limit, finished).await else {
            let hint = "check the name servers of this machine";
            return Err(io::Error::other(format!("DNS lookup of {host} timed out after {limit:?} ({hint})")));
        };

        let mut addrs = match &*outcome.borrow() {
            Some(Ok(addrs)) => addrs.clone(),
            Some(Err(e)) => return Err(io::Error::new(e.kind(), e.to_string())),
            None => return Err(io::Error::other(format!("DNS lookup of {host} was cancelled"))),
        };
        for addr in &mut addrs {
            addr.set_port(port);
        }
        Ok(addrs)
    }

    /// Subscribes to the lookup of `host`, and starts one if none is in flight.
    async fn join_or_start(self: &Arc<Self>, host: &str) -> watch::Receiver<Outcome> {
        if let Some(outcome) = self.in_flight.lock().get(host) {
            return outcome.clone();
        }

        let permit = if host.eq_ignore_ascii_case("localhost") {
            None
        } else {
            self.permits.clone().acquire_owned().await.ok()
        };
        let (sender, outcome) = watch::channel(None);
        {
            let mut in_flight = self.in_flight.lock();
            // Another caller may have started the lookup in the meantime.
            if let Some(outcome) = in_flight.get(host) {
                return outcome.clone();
            }
            in_flight.insert(host.to_owned(), outcome.clone());
        }

        let entry = InFlight { resolver: self.clone(), host: host.to_owned(), _permit: permit };
        spawn_blocking(move || {
            let result = (entry.resolver.query)(&entry.host);
            // The entry is removed first, so that a caller that retries starts a new lookup.
            drop(entry);
            sender.send_replace(Some(result));
        });
        outcome
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::mpsc;

    use piko_test_support::DEADLINE;

    use super::*;

    const BRIEFLY: Duration = Duration::from_millis(1);

    /// Returns a resolver on which names under `.dead` block until the sender is dropped, and the names it was queried
    /// for.
    fn resolver(max_lookups: usize) -> (Arc<Resolver>, mpsc::Sender<()>, mpsc::Receiver<String>) {
        let (release, blocked) = mpsc::channel();
        let (log, queries) = mpsc::channel();
        let blocked = Mutex::new(blocked);
        let query = move |host: &str| {
            let _ = log.send(host.to_owned());
            if host.ends_with(".dead") {
                let _ = blocked.lock().recv();
            }
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))])
        };
        (Resolver::new(max_lookups, Box::new(query)), release, queries)
    }

    #[tokio::test]
    async fn waiters_share_one_lookup_and_other_names_do_not_wait_for_it() {
        let (resolver, release, queries) = resolver(2);
        for _ in 0..10 {
            let error = resolver.lookup("a.dead", 80, BRIEFLY).await.unwrap_err();
            assert!(error.to_string().starts_with("DNS lookup of a.dead timed out"), "{error}");
        }
        assert_eq!(queries.recv().unwrap(), "a.dead");
        assert_eq!(resolver.lookup("b", 81, DEADLINE).await.unwrap(), ["127.0.0.1:81".parse().unwrap()]);
        let waiter = |port| resolver.lookup("a.dead", port, DEADLINE);
        let (first, second, ()) = tokio::join!(biased; waiter(1), waiter(2), async { drop(release) });
        assert_eq!((first.unwrap()[0].port(), second.unwrap()[0].port()), (1, 2));
        assert_eq!(queries.try_iter().collect::<Vec<_>>(), ["b"]);
        waiter(3).await.unwrap();
        assert_eq!(queries.try_recv().unwrap(), "a.dead", "results are not cached");
    }

    #[tokio::test]
    async fn lookups_are_bounded_and_localhost_is_exempt() {
        let (resolver, _release, queries) = resolver(1);
        resolver.lookup("a.dead", 80, BRIEFLY).await.unwrap_err();
        assert_eq!(queries.recv().unwrap(), "a.dead");
        resolver.lookup("b.dead", 80, BRIEFLY).await.unwrap_err();
        resolver.lookup("localhost", 80, DEADLINE).await.unwrap();
        assert_eq!(queries.try_iter().collect::<Vec<_>>(), ["localhost"]);
    }
}
