//! A slow line that can be interrupted. Like a load balancer, it buffers whatever its ends write.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

const DELAY: Duration = Duration::from_millis(20);

/// Its tasks end with the test's runtime.
pub struct Line {
    bytes_per_second: u32,
    /// If set, all connections wait in one queue for each direction. It is empty again at this time.
    bottleneck: Option<[Arc<Mutex<Instant>>; 2]>,
    /// Connections with a lower number deliver nothing.
    blocked: watch::Sender<usize>,
    connections: AtomicUsize,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl Line {
    /// Each direction of each connection has this rate.
    pub fn new(bytes_per_second: u32) -> Arc<Line> {
        Line::with_bottleneck(bytes_per_second, None)
    }

    /// All connections together have this rate in each direction.
    pub fn shared(bytes_per_second: u32) -> Arc<Line> {
        Line::with_bottleneck(bytes_per_second, Some(empty_queues()))
    }

    fn with_bottleneck(bytes_per_second: u32, bottleneck: Option<[Arc<Mutex<Instant>>; 2]>) -> Arc<Line> {
        Arc::new(Line {
            bytes_per_second,
            bottleneck,
            blocked: watch::Sender::new(0),
            connections: AtomicUsize::new(0),
            tasks: Mutex::default(),
        })
    }

    /// Closes the open connections, and loses what they have buffered.
    pub fn cut(&self) {
        for task in self.tasks.lock().expect("no holder panics").drain(..) {
            task.abort();
        }
    }

    /// Holds back the data of all connections.
    pub fn interrupt(&self) {
        self.blocked.send_replace(usize::MAX);
    }

    /// Holds back the data of the open connections, while new ones work.
    pub fn interrupt_open(&self) {
        self.blocked.send_replace(self.connections.load(SeqCst));
    }

    /// Delivers again.
    pub fn restore(&self) {
        self.blocked.send_replace(0);
    }

    /// The two ends of a connection in memory.
    pub fn pipe(self: &Arc<Self>) -> (DuplexStream, DuplexStream) {
        let (near, a) = duplex(16 << 10);
        let (far, b) = duplex(16 << 10);
        self.join(a, b);
        (near, far)
    }

    /// Returns an address that leads to `to` over this line.
    pub async fn to(self: &Arc<Self>, to: SocketAddr) -> SocketAddr {
        self.to_current(watch::channel(to).1).await
    }

    /// Like [`Line::to`], for a destination that changes.
    pub async fn to_current(self: &Arc<Self>, to: watch::Receiver<SocketAddr>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("its address");
        let line = self.clone();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let to = *to.borrow();
                if let Ok(far) = TcpStream::connect(to).await {
                    line.join(near, far);
                }
            }
        });
        addr
    }

    fn join<S: AsyncRead + AsyncWrite + Send + 'static>(self: &Arc<Self>, a: S, b: S) {
        let a = split(a);
        let b = split(b);
        let number = self.connections.fetch_add(1, SeqCst);
        let [forward, backward] = self.bottleneck.clone().unwrap_or_else(empty_queues);
        for (mut from, mut to, empty_at) in [(a.0, b.1, forward), (b.0, a.1, backward)] {
            let (queue, mut queued) = mpsc::unbounded_channel();
            let rate = self.bytes_per_second;
            let mut blocked = self.blocked.subscribe();
            let reader = tokio::spawn(async move {
                let mut packet = [0; 1400];
                let mut free_at = Instant::now();
                while let Ok(length @ 1..) = from.read(&mut packet).await {
                    let mut empty_at = empty_at.lock().expect("no holder panics");
                    free_at = Instant::now().max(*empty_at) + Duration::from_secs(length as u64) / rate;
                    *empty_at = free_at;
                    queue.send((free_at + DELAY, packet[..length].to_vec())).ok()?;
                }
                queue.send((free_at + DELAY, Vec::new())).ok()
            });
            let writer = tokio::spawn(async move {
                while let Some((due, packet)) = queued.recv().await {
                    sleep_until(due).await;
                    drop(blocked.wait_for(|below| number >= *below).await);
                    to.write_all(&packet).await.ok()?;
                }
                to.shutdown().await.ok()
            });
            self.tasks
                .lock()
                .expect("no holder panics")
                .extend([reader.abort_handle(), writer.abort_handle()]);
        }
    }
}

fn empty_queues() -> [Arc<Mutex<Instant>>; 2] {
    std::array::from_fn(|_| Arc::new(Mutex::new(Instant::now())))
}
