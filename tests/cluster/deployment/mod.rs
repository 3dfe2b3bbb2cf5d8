//! A node as it is deployed: its binary, its settings, its container, and the proxies before it.

mod containers;
mod no_bugs;
mod plain_urls;
mod production;
mod proxies;
