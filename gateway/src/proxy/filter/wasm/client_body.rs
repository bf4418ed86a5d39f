//! The request body as plugins read it.

use bytes::Bytes;
use piko_plugin_host::{BodyError, BodyStream, ReadBody};
use piko_policy::Failure;
use piko_wire::framing::Framing;
use pingora_error::Result;
use pingora_proxy::Session;

use crate::downstream::client::Client;
use crate::proxy::body::buffer::fill_request;
use crate::proxy::context::RequestContext;
use crate::proxy::gateway::Gateway;

/// The client's body, read only if a plugin asks for it.
pub(super) struct ClientBody<'a> {
    gateway: &'a Gateway,
    session: &'a Session,
    ctx: &'a mut RequestContext,
    buffer: &'a mut Option<Box<BodyStream>>,
    /// The reason why the body could not be read.
    pub(super) failure: Option<Failure>,
}

impl ReadBody for ClientBody<'_> {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        // A declared length fails before the client uploads anything.
        if let Framing::Length(declared) = self.ctx.head.body
            && self.body().length(Some(declared)).is_some_and(|length| length > max as u64)
        {
            return Err(BodyError::TooLarge);
        }
        self.fill(max).await?;
        self.body().read(max).await
    }

    async fn fill(&mut self, max: usize) -> Result<(), BodyError> {
        if let Err(error) = self.fill_from_client(max).await {
            self.failure = Some(Failure::of(&error));
            return Err(BodyError::Unreadable);
        }
        Ok(())
    }

    fn stream(&mut self) -> Option<&mut BodyStream> {
        Some(self.body())
    }

    fn before_edit(&mut self) {
        // The stream must exist before a checkpoint can copy it.
        self.body();
        if let Some(reroutes) = &self.ctx.reroutes {
            match Client::of(&self.session.downstream_session) {
                Ok(client) => reroutes.bodies.preserve(self.buffer.as_deref(), client.read_position()),
                Err(_) => reroutes.bodies.preserve(None, 0),
            }
        }
    }
}

impl<'a> ClientBody<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        session: &'a Session,
        ctx: &'a mut RequestContext,
        buffer: &'a mut Option<Box<BodyStream>>,
    ) -> ClientBody<'a> {
        ClientBody { gateway, session, ctx, buffer, failure: None }
    }

    /// Buffers up to `max` bytes for the node's own purposes.
    pub(super) async fn prefetch(&mut self, max: usize) -> Result<(), Failure> {
        self.fill_from_client(max).await.map_err(|error| Failure::of(&error))
    }

    /// Returns the stream that plugins see, and creates it on first use.
    fn body(&mut self) -> &mut BodyStream {
        let is_empty = matches!(self.ctx.head.body, Framing::Absent | Framing::Length(0));
        self.buffer.get_or_insert_with(|| {
            Box::new(if is_empty { BodyStream::complete(Bytes::new()) } else { BodyStream::default() })
        })
    }

    async fn fill_from_client(&mut self, max: usize) -> Result<()> {
        if self.body().is_complete() {
            return Ok(());
        }
        let client = Client::of(&self.session.downstream_session)?;
        let timeouts = self.gateway.timeouts;
        if std::mem::take(&mut self.ctx.expects_continue) {
            client.send_continue(self.gateway.keep_alive, timeouts.write).await?;
        }
        let limit = self.ctx.current.policy.as_ref().and_then(|state| state.max_length());
        fill_request(self.body(), &client, max, limit, timeouts.request_body).await
    }
}
