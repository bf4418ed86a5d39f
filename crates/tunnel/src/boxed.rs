//! In-place boxing of large request futures.

use std::pin::Pin;

/// Constructs a future directly on the heap. `Box::pin` builds it on the stack and then copies its full size: kilobytes
/// for a request, although only the arguments are initialized at that point.
pub fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
