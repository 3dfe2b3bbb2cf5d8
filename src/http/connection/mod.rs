//! Accepts connections, and takes each request through the middleware to the handler of its route.

pub(crate) mod accept;
pub(crate) mod client_stream;
pub(crate) mod connection_activity;
pub(crate) mod dispatch;
pub(crate) mod finish;
pub(crate) mod grpc_rules;
pub(crate) mod limited;
pub(crate) mod middleware;
#[cfg(test)]
pub(crate) mod openapi;
pub(crate) mod other_api;
pub(crate) mod routes;
