//! Tests of the peer transport: the contract of `Transport` on both networks, and behaviour of the
//! real one only.

mod bulk;
mod contract;
mod dial;
mod in_memory;
mod name_server;
mod one_end;
mod renewal;
mod security;
mod shares;
mod slow_link;
mod support;
mod suspicion;
mod wire;
