//! The `fetch` interface: requests to the backends that the operator has granted.

use std::sync::Arc;

use wasmtime::format_err;

use crate::call::store::State;
use crate::contract::bindings::api::fetch::{self, FetchError, FetchRequest};
use crate::contract::bindings::api::types::Response;
use crate::contract::overlay::is_reserved;
use crate::grants::backend::{Backend, Prepared};
use crate::grants::coalesce::{CallFlights, Fetched, Joined};
use crate::node::directory::SendError;

impl State {
    /// Counts a request toward `max_fetches`. Traps beyond that limit, and in `init`.
    fn count_fetch(&mut self) -> wasmtime::Result<()> {
        if self.subject.hook.is_none() {
            return Err(format_err!("called fetch; use on-tick to load data from a backend"));
        }
        Ok(self.waits.count_fetch(&self.wait_limits)?)
    }

    fn prepare(&self, backend: &str, request: FetchRequest) -> Result<(Arc<Backend>, Prepared), FetchError> {
        let backend = self.grants.backends.get(backend).ok_or(FetchError::UnknownBackend)?;
        let generation = self.subject.read(|head| head.generation);
        let prepared = backend.prepare(request, generation)?;
        Ok((backend.clone(), prepared))
    }

    /// Sends the request, or shares the response of an identical one. Returns `None` if too many calls are waiting.
    async fn wait_for_response(&mut self, backend: Arc<Backend>, prepared: Prepared) -> Option<Fetched> {
        // The future is large, and each move of it would touch more of the call's stack, which stays resident while the
        // call waits.
        let send = Box::pin(backend.send(prepared.request));
        let Some(digest) = prepared.digest else {
            return self.waits.wait(&self.wait_limits, &self.shared, &mut self.clock, send).await;
        };
        // The call joins before it waits, so that a call that is counted as waiting gets the shared response.
        match self.waits.flights.get_or_insert_default().join(&self.grants.flights, digest) {
            Joined::Arrived(response) => Some(Ok(response)),
            Joined::InFlight(flight) => {
                let response = async move { flight.response(send).await };
                self.waits.wait(&self.wait_limits, &self.shared, &mut self.clock, response).await
            }
        }
    }

    async fn fetch(&mut self, name: &str, request: FetchRequest) -> Result<Response, FetchError> {
        let (backend, request) = self.prepare(name, request)?;
        let result = self.wait_for_response(backend, request).await;
        let is_healthy = matches!(&result, Some(Ok(response)) if !response.status().is_server_error());
        self.waits.dependency_failed |= !is_healthy;

        let Some(fetched) = result else { return Err(self.overloaded(name)) };
        let response = fetched.map_err(|e| match e {
            SendError::Timeout => FetchError::Timeout,
            SendError::TooLarge => FetchError::TooLarge,
            SendError::Unreachable(_) => FetchError::Unreachable,
        })?;

        // Reserved headers are left out, so that the plugin can return the response as its own.
        let headers = response.headers().iter().filter(|(name, _)| !is_reserved(name));
        Ok(Response {
            status: response.status().as_u16(),
            headers: headers.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect(),
            body: response.body().to_vec(),
        })
    }

    /// Sends a request in the background, and discards its response.
    fn fetch_detached(&mut self, name: &str, request: FetchRequest) -> Result<(), FetchError> {
        let (backend, Prepared { request, digest }) = self.prepare(name, request)?;
        let Some(permit) = self.wait_limits.detached.try_acquire(self.waits.client) else {
            return Err(self.overloaded(name));
        };

        let joined = digest.map(|digest| CallFlights::default().join(&self.grants.flights, digest));
        self.shared.env.spawn(async move {
            // The backend logs and counts failures.
            let _ = match joined {
                Some(Joined::InFlight(flight)) => flight.response(backend.send(request)).await,
                Some(Joined::Arrived(response)) => Ok(response),
                None => backend.send(request).await,
            };
            drop(permit);
        });
        Ok(())
    }

    /// Counts a request that a limit has refused, and returns its error.
    fn overloaded(&self, backend: &str) -> FetchError {
        self.shared.count_fetch(backend, "overloaded");
        FetchError::Overloaded
    }
}

impl fetch::Host for State {
    async fn send(
        &mut self,
        backend: String,
        request: FetchRequest,
    ) -> wasmtime::Result<Result<Response, FetchError>> {
        self.count_fetch()?;
        Ok(self.fetch(&backend, request).await)
    }

    fn send_detached(
        &mut self,
        backend: String,
        request: FetchRequest,
    ) -> wasmtime::Result<Result<(), FetchError>> {
        self.count_fetch()?;
        Ok(self.fetch_detached(&backend, request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_fetch_needs_little_of_its_stack() {
        fn future_size<F>(_: fn(&'static mut State, Arc<Backend>, Prepared) -> F) -> usize {
            size_of::<F>()
        }
        let size = future_size(State::wait_for_response);
        assert!(size <= 2048, "the future has {size} bytes");
    }
}
