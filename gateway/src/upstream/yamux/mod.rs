//! Go Piko's agents, which open one WebSocket per listener. `piko_yamux` makes it an ordinary tunnel session.

mod accept;
mod drain;
mod listener;
mod tunnel;

pub(super) use accept::accept;
