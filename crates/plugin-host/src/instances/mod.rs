//! The instances of a plugin, and admission to them.
//!
//! Start with `Pool::call` in `pool`. A call passes the queues in `admission`, takes an instance from the `idle` list
//! or has `instance` create one, and finds its hook in `exports`. For a plugin whose `init` is slow, `spares` creates
//! instances ahead of demand.

pub(crate) mod admission;
pub(crate) mod exports;
pub(crate) mod idle;
pub(crate) mod instance;
pub(crate) mod pool;
pub(crate) mod spares;
