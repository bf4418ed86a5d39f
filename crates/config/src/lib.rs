//! One YAML file; every key of it also a flag with dots and an environment variable.
//!
//! `flag > environment > file > default`. All of it is derived from the configuration's own type:
//! its serialised default names the keys, its doc comments are the help and the comments of
//! `piko config print`. What is wrong is refused before a port opens, with the file, the line, the
//! key and what would be right.
//!
//! A program that embeds an agent needs neither this nor clap nor YAML.

mod changes;
mod compat;
mod document;
mod effective;
mod error;
mod expand;
mod file;
mod flags;
pub mod foreign;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod include;
mod input;
mod keys;
mod lines;
mod load;
mod migrate;
mod mistakes;
mod places;
mod print;
mod references;
mod terminal;
pub mod text;
mod typed;
mod warnings;
mod words;

pub use changes::{FileKeys, seen};
pub use effective::{effective, redacted};
pub use error::ConfigError;
pub use flags::Flags;
pub use load::{check_file, load};
pub use migrate::{MigratedFile, migrated};
pub use mistakes::{CheckResult, check_all};
pub use places::Places;
pub use print::{commented, schema};
pub use terminal::escape;
pub use typed::paths::PathSetting;
pub use warnings::{DUMPABLE, variables, warnings};
