//! The tenants' shares of a limit.
//!
//! Nobody is restricted below the limit. Near it, the tenant that holds most is refused ([`has_room`]) or evicted
//! ([`Holdings::largest`]) first, and queues take tenants in turn ([`FairQueue`]).

mod holdings;
mod limit;
mod queue;

pub use holdings::{Holdings, Share, Shares, Tenant, has_room};
pub use limit::{ConcurrencyLimit, Permit, QueueFull};
pub use queue::FairQueue;
