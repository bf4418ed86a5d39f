//! Admission with routers, guards, fallbacks and retries together.

mod aliases;
mod generate;
mod replaced;
mod retries;
mod rules;
mod site;
mod tokens;
mod tools;
