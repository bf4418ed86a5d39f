//! Values of a configuration, the same wherever a key takes one. A file becomes a configuration in `piko-config`;
//! a program that embeds an agent fills one in without it.

mod duration;
pub mod file;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod spec;
mod types;

pub use duration::HumanDuration;
pub use spec::{ConfigSpec, Invalid, InvalidValue};
pub use types::{BindAddr, ByteSize, Secret, UnfilledSecret, reference_in, text_or_number};
