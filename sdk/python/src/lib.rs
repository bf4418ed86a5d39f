//! The native module of the Python package: [`piko_bridge`] as Python classes. `piko/_native.pyi` has their types.
#![cfg(unix)]

use std::cell::Cell;
use std::os::fd::{IntoRawFd as _, RawFd};

use piko_bridge::{Dialect, fork};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

#[pymodule(name = "_native")]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<Listener>()?;
    module.add_class::<Connection>()?;
    fork::enable();
    module.add_function(wrap_pyfunction!(before_fork, module)?)?;
    module.add_function(wrap_pyfunction!(after_fork_in_parent, module)?)?;
    module.add_function(wrap_pyfunction!(after_fork_in_child, module)?)?;
    module.add_function(wrap_pyfunction!(start, module)?)
}

thread_local! {
    /// Held while this thread forks.
    static SOCKETS: Cell<Option<fork::Sockets>> = const { Cell::new(None) };
}

/// Keeps all listeners from opening sockets until the fork is done.
#[pyfunction]
fn before_fork(python: Python<'_>) {
    // Another thread that forks may hold the lock and need the GIL.
    python.detach(|| SOCKETS.set(SOCKETS.take().or_else(|| Some(fork::Sockets::lock()))));
}

#[pyfunction]
fn after_fork_in_parent() {
    SOCKETS.take();
}

/// See [`fork::Sockets::take`].
#[pyfunction]
fn after_fork_in_child() -> Vec<(RawFd, u64)> {
    SOCKETS.take().map(fork::Sockets::take).unwrap_or_default()
}

/// Returns a listener, and its wakeup sockets for events and for connections. The caller owns them.
#[pyfunction]
fn start(call: &str) -> PyResult<(Listener, RawFd, RawFd)> {
    let (listener, wakeups) = piko_bridge::Listener::start(call, Dialect::Python)?;
    Ok((Listener(listener), wakeups.events.into_raw_fd(), wakeups.connections.into_raw_fd()))
}

#[pyclass(frozen, module = "piko._native")]
struct Listener(piko_bridge::Listener);

#[pymethods]
impl Listener {
    fn next_event(&self) -> Option<String> {
        self.0.next_event()
    }

    fn next_connection(&self) -> Option<Connection> {
        self.0.next_connection().map(Connection)
    }

    fn public(&self) -> String {
        self.0.public()
    }

    fn set_token(&self, token: String) {
        self.0.set_token(token);
    }

    fn resolve_token(&self, id: u32, token: String) {
        self.0.respond_with_token(id, Ok(token));
    }

    fn reject_token(&self, id: u32, reason: String) {
        self.0.respond_with_token(id, Err(reason));
    }

    fn stop_accepting(&self) {
        self.0.stop_accepting();
    }

    fn close(&self) {
        self.0.close();
    }

    fn abort(&self) {
        self.0.abort();
    }
}

#[pyclass(module = "piko._native")]
struct Connection(piko_bridge::Connection);

#[pymethods]
impl Connection {
    fn take_socket(&mut self) -> PyResult<RawFd> {
        Ok(self.0.take_socket().ok_or_else(|| PyValueError::new_err("already taken"))?.into_raw_fd())
    }

    fn client(&self) -> Option<(String, u16)> {
        self.0.client().map(|client| (client.ip().to_string(), client.port()))
    }

    fn was_reset(&self) -> bool {
        self.0.was_reset()
    }

    fn release(&self) {
        self.0.release();
    }
}
