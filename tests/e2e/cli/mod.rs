//! Commands, configuration files and migration.

mod advice;
mod commands;
mod config;
pub(crate) mod config_input;
mod config_names;
mod config_sources;
mod config_variables;
pub(crate) mod doctor;
mod doctor_cluster;
mod findings;
mod init_package;
pub(crate) mod migrate;
mod migrate_defaults;
mod migrate_go;
mod migrate_policies;
mod migrate_served;
mod printed;
mod public_server;
mod saved_connection;
mod secret_paths;
mod service_unit;
pub(crate) mod walkthrough;
