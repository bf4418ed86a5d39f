//! Compatibility guard for the public API of `piko-agent`.
//!
//! These modules name every released item. A compile error here is a breaking change: restore the
//! item instead of editing the test. See `tests/compat/README.md`.

#![allow(dead_code, reason = "most functions are only type-checked")]
#![allow(clippy::type_complexity, reason = "signatures are spelled out in full")]

#[macro_use]
#[path = "../../../tests/compat/api_macros.rs"]
mod macros;

mod agent;
mod config;
mod constructors;
mod handle;
mod legacy;
#[path = "../../../tests/compat/releases/d9f24c05/rust/agent.rs"]
mod release_0_3_0;
mod shared_types;

use std::fmt::Debug;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The traits that every configuration type implements.
trait ConfigValue: Clone + Debug + Serialize + DeserializeOwned + JsonSchema + Send + Sync {}

impl<T: Clone + Debug + Serialize + DeserializeOwned + JsonSchema + Send + Sync> ConfigValue for T {}
