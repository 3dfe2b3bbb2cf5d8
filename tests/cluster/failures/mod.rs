//! Nodes that die, stop or fall behind.

mod everyone_dies;
mod late_follower;
mod leader_dies;
mod stop;
