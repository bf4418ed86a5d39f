//! The node's end of the wire protocol of Go Piko's agents.
