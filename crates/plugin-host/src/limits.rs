//! Resource limits and tick intervals.

use std::time::Duration;

/// Maximum plugins per chain. A `u64` bit set records which ones saw a request.
pub(crate) const MAX_PLUGINS: usize = 64;
/// Maximum instances across all configured plugins.
pub(crate) const MAX_CONFIGURED: u32 = 512;
/// Maximum waiting calls across all plugins.
pub(crate) const MAX_WAITING: u32 = 3072;
/// Maximum operations on the shared store in one call.
pub(crate) const MAX_STORE_OPERATIONS: u32 = 64;
/// Maximum memory per instance in bytes. The engine reserves slots of this size.
pub(crate) const MAX_MEMORY: u64 = 256 << 20;
/// Maximum instances per plugin.
pub(crate) const MAX_INSTANCES: u32 = 256;
/// Maximum core instances per component. Rust plugins have 3, Python plugins more than 33.
pub(crate) const MAX_CORE_INSTANCES: usize = 100;
/// Interval between deadline checks of a running call. A call that runs longer than this is slow.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// Tick interval when the last tick found no running call. Ticking every millisecond would account for a quarter of a
/// fast plugin's cost on a busy node. A slow call blocks other requests for at most this plus one [`TICK`].
pub(crate) const IDLE_TICK: Duration = Duration::from_millis(4);
/// Time slice of a slow call, which then sleeps for as long. Other threads wait at most this long for the core, whereas
/// the OS scheduler would let a busy thread run for milliseconds.
pub(crate) const SLICE: Duration = Duration::from_micros(100);
/// Maximum elements per table.
pub(crate) const MAX_TABLE: usize = 100_000;

/// Bytes of body for which a call gets one `timeout`. A call with more is a large one.
pub(crate) const BYTES_PER_TIMEOUT: usize = 16 << 10;
/// Maximum CPU time of a call, whatever its body.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(10);

/// The wall-clock limit for a call with this CPU `timeout`, and for its wait for an instance. It is generous, so that
/// only an overloaded plugin reaches it, not a healthy one on a busy machine.
///
/// A call is held to it only once it has used noticeable CPU time, and its waits for the host do not count.
pub(crate) fn wall_timeout(timeout: Duration) -> Duration {
    10 * timeout + Duration::from_secs(2)
}
