//! The native module of the Node.js package.
