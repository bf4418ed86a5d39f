//! Configuration loading. Every key of the YAML file is also a dotted flag and an environment variable.
//!
//! Precedence is `flag > environment > file > default`. Everything is derived from the configuration type: its
//! serialized default lists the keys, and its doc comments become `--help` and the comments of `piko config print`.
//! Invalid input is rejected before any port opens, with the file, line, key and expected value.
//!
//! A program that embeds an agent does not need this crate, clap or YAML.

mod advice;
mod blank;
mod changes;
mod check;
mod compat;
mod document;
mod effective;
mod empty;
mod error;
mod expand;
mod file;
mod flags;
pub mod foreign;
mod fragment;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod include;
mod inline_secrets;
mod input;
mod keys;
mod line_index;
mod load;
mod lost_values;
mod messages;
mod migrate;
mod misspelled;
mod positions;
mod print;
mod references;
mod similar;
mod stray_secrets;
mod structured;
mod terminal;
pub mod text;
mod typed;
mod variables;
mod warnings;

pub use changes::FileKeys;
pub use check::{CheckResult, check_all};
pub use effective::{effective, redact_urls, redacted};
pub use error::ConfigError;
pub use flags::Flags;
pub use fragment::Fragment;
pub use include::{files_of_source, sources};
pub use inline_secrets::{no_file_hint, reject_paths_as_secrets};
pub use input::limits;
pub use input::yaml::scalar_text;
pub use keys::take as take_key;
pub use line_index::Position;
pub use load::{check_file, load, load_with_keys, overrides};
pub use migrate::{MigratedFile, migrated, validated};
pub use positions::Positions;
pub use print::{commented, schema};
pub use similar::is_misspelling;
pub use terminal::escape;
pub use typed::credentials::credential_name;
pub use typed::paths::PathSetting;
pub use typed::scalars::switch;
pub use variables::{DUMPABLE, variables};
pub use warnings::{load_with_warnings, warnings};
