//! Instances of a plugin, and admission to them.

pub(crate) mod admission;
pub(crate) mod exports;
pub(crate) mod idle;
pub(crate) mod instance;
pub(crate) mod pool;
pub(crate) mod spares;
