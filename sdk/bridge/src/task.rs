//! The life of a listener on its thread: connect, register, accept, shut down.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::sync::{Arc, OnceLock};

use piko_agent::{Agent, Events, Handle, Registration};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::error::Error;
use crate::events::Event;
use crate::options::Options;
use crate::queue::Sender;
use crate::relay::Connection;
use crate::tokens::TokenRequests;

/// How far the host wants the listener to have shut down. It only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Open,
    Closed,
    Aborted,
}

/// The state that the host's handle uses too.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) registration: OnceLock<Registration>,
    pub(crate) token_requests: TokenRequests,
}

/// The host's handle has the other end of each channel.
pub(crate) struct Task {
    pub(crate) events: Arc<Sender<Event>>,
    pub(crate) stages: watch::Receiver<Stage>,
    pub(crate) tokens: watch::Receiver<String>,
    pub(crate) shared: Arc<Shared>,
}

impl Task {
    /// Starts the listener's thread. Nobody joins it, so it cannot delay the exit. The host awaits its last event.
    pub(crate) fn spawn(
        self,
        options: Result<Options, Error>,
        connections: Sender<Connection>,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("piko".into()).spawn(move || {
            runtime.block_on(self.run(options, connections));
            // Drops all tasks, which is what closes the tunnels after an abort.
            runtime.shutdown_background();
        })?;
        Ok(())
    }

    async fn run(&self, options: Result<Options, Error>, connections: Sender<Connection>) {
        let mut relays = JoinSet::new();
        let result = tokio::select! {
            result = async { self.run_agent(options?, connections, &mut relays).await } => result,
            () = self.aborted() => Ok(()),
        };
        self.events.send(Event::Closed { error: result.err() }).await;
        // The host may not have read all data yet.
        tokio::select! {
            _ = relays.join_all() => {}
            () = self.aborted() => {}
        }
    }

    async fn aborted(&self) {
        if self.stages.clone().wait_for(|stage| *stage == Stage::Aborted).await.is_err() {
            pending().await
        }
    }

    async fn run_agent(
        &self,
        options: Options,
        connections: Sender<Connection>,
        relays: &mut JoinSet<()>,
    ) -> Result<(), Error> {
        let mut builder =
            Agent::builder().config(options.config.clone()).trusted_proxies(&options.trusted_proxies);
        if options.has_token_provider {
            // Weak, because `shared` owns the agent through the registration, and the host waits for `events` to close.
            let shared = Arc::downgrade(&self.shared);
            let events = Arc::downgrade(&self.events);
            builder = builder.token_provider(move || {
                let state = shared.upgrade().zip(events.upgrade());
                async move {
                    let (shared, events) = state.ok_or("the listener is closed")?;
                    shared.token_requests.request(&events).await
                }
            });
        }
        let agent = builder.start()?;
        let events = agent.events();
        let result = tokio::select! {
            result = agent.closed() => result.map_err(Error::from),
            Err(error) = self.serve(&agent, options, connections, relays) => Err(error),
            () = self.shut_down_on_request(&agent) => Ok(()),
            never = self.relay_events(events) => match never {},
            never = self.relay_tokens(&agent) => match never {},
        };
        agent.shutdown().await;
        result
    }

    /// Registers the endpoint, and accepts its connections unless they are forwarded.
    async fn serve(
        &self,
        agent: &Handle,
        options: Options,
        connections: Sender<Connection>,
        relays: &mut JoinSet<()>,
    ) -> Result<(), Error> {
        let report_ready = |registration| {
            self.shared.registration.get_or_init(|| registration);
            self.events.send(Event::Ready { grace_period_ms: options.config.grace_period.get().as_millis() })
        };
        if let Some(addr) = &options.addr {
            report_ready(agent.forward(options.listen, addr).await?).await;
            return Ok(());
        }
        let mut listener = agent.listen(options.listen).await?;
        report_ready(listener.registration().clone()).await;
        while let Some(stream) = listener.accept().await {
            while relays.try_join_next().is_some() {}
            // Without file descriptors, the stream is dropped, which closes it.
            let Ok((connection, relay)) = Connection::new(stream) else { continue };
            relays.spawn(relay);
            connections.send(connection).await;
        }
        Ok(())
    }

    async fn shut_down_on_request(&self, agent: &Handle) {
        // An error means that the host dropped its handle, which closes the listener too.
        let _ = self.stages.clone().wait_for(|stage| *stage >= Stage::Closed).await;
        agent.shutdown().await;
    }

    async fn relay_events(&self, mut events: Events) -> Infallible {
        while let Some(event) = events.recv().await {
            self.events.send(event.into()).await;
        }
        pending().await
    }

    async fn relay_tokens(&self, agent: &Handle) -> Infallible {
        let mut tokens = self.tokens.clone();
        while tokens.changed().await.is_ok() {
            agent.set_token(tokens.borrow_and_update().clone());
        }
        pending().await
    }
}
