//! Keys and values of earlier releases and of Piko in Go.

pub(crate) mod aliases;
pub(crate) mod removed;
pub(crate) mod switches;
