//! Configuration value types, [`Backoff`], the wall clock, and the escaping of untrusted [`text`]. Loading from files
//! lives in `piko-config`, so a program that embeds an agent can build a configuration without it.

mod backoff;
mod clock;
mod duration;
pub mod file;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod name;
mod spec;
pub mod text;
mod types;

pub use backoff::Backoff;
pub use clock::{unix_millis, unix_time};
pub use duration::HumanDuration;
pub use name::{fold_name, spellings};
pub use spec::{ConfigSpec, Invalid, InvalidValue};
pub use types::{BindAddr, ByteSize, Secret, UnexpandedSecret, reference_in, text_or_number};
