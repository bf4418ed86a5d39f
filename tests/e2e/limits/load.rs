//! Background load that records every failure while a test disrupts nodes and agents.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use piko_test_support::client::{Error, HttpResponse, get};
use piko_test_support::eventually;
use tokio::task::JoinHandle;

/// Clients that send sequential requests until stopped, and collect failures.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    /// `next` picks the proxy address for each request.
    pub(crate) fn start(clients: usize, next: impl Fn() -> SocketAddr + Send + Sync + 'static) -> Load {
        let stop = Arc::<AtomicBool>::default();
        let done = Arc::<AtomicUsize>::default();
        let next = Arc::new(next);
        let client = |_| {
            let stop = stop.clone();
            let done = done.clone();
            let next = next.clone();
            tokio::spawn(async move {
                let mut failed = Vec::new();
                while !stop.load(SeqCst) {
                    let (mut addr, mut response) = send_request(next()).await;
                    if response.as_ref().is_err_and(is_refused) {
                        // Retry as a load balancer would: nothing was sent, and the node may have closed its port since
                        // it was picked.
                        (addr, response) = send_request(next()).await;
                    }
                    done.fetch_add(1, SeqCst);
                    failed.extend(failure(addr, response));
                }
                failed
            })
        };
        let clients = (0..clients).map(client).collect();
        Load { stop, done, clients }
    }

    /// Waits until `requests` more requests have completed.
    pub(crate) async fn more(&self, requests: usize) {
        let goal = self.done.load(SeqCst) + requests;
        eventually("the load progresses", || async { (self.done.load(SeqCst) >= goal).then_some(()) }).await;
    }

    pub(crate) async fn assert_nothing_failed(self) {
        self.stop.store(true, SeqCst);
        let mut failed = Vec::new();
        for client in self.clients {
            failed.extend(client.await.unwrap());
        }
        assert_eq!(failed, [""; 0], "of {} requests", self.done.load(SeqCst));
    }
}

async fn send_request(addr: SocketAddr) -> (SocketAddr, Result<HttpResponse, Error>) {
    (addr, get(addr, "/slow/5", &[("x-piko-endpoint", "my-endpoint")]).await)
}

fn is_refused(error: &Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused)
}

fn failure(addr: SocketAddr, response: Result<HttpResponse, Error>) -> Option<String> {
    match response {
        Ok(response) if response.status == 200 => None,
        Ok(response) => Some(format!("{addr}: {} {}", response.status, response.text())),
        Err(e) => Some(format!("{addr}: {e:?}")),
    }
}
