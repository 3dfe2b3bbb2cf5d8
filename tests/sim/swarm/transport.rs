//! Connects the Rust client to the simulated nodes, so that backups and imports run their real code.
//!
//! Promises: no socket is opened. A response arrives as a whole, or not at all. A watch in units breaks off after
//! a unit or two bookmarks, so that it has an end.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use axum::body::Body;
use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tetrarch::client::connections::RequestBody;
use tetrarch::client::{Client, ClientOptions, ConnectionOptions, Transport};
use tetrarch::runtime::Env;
use tokio::time::{sleep, timeout};

use super::user::User;
use crate::simulation::node_run::{address, env};
use crate::simulation::request::{RequestOutcome, exchange_while};
use crate::simulation::world::World;

/// The timeout of a call, with all its tries.
const CALL_MAX: Duration = Duration::from_secs(5);

struct Routers(Arc<World>);

impl fmt::Debug for Routers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Routers")
    }
}

impl Transport for Routers {
    fn send(
        &self,
        request: Request<RequestBody>,
        limit: Option<Duration>,
    ) -> BoxFuture<'_, io::Result<Response<Bytes>>> {
        Box::pin(async move {
            let world = &self.0;
            let url = request.uri().clone();
            let authority = url.authority().unwrap().as_str();
            let node = world.used().into_iter().find(|id| address(*id) == authority);
            let node = node.ok_or(io::ErrorKind::ConnectionRefused)?;
            let limit = limit.unwrap_or(Duration::MAX);
            sleep(world.plan.delay.1).await;
            let has_units = url.query().is_some_and(|query| query.contains("units=1"));
            let mut bookmarks = 0;
            let reads_on = move |chunk: &[u8]| !has_units || !ends_watch(chunk, &mut bookmarks);
            let response = exchange_while(world, node, request.map(Body::new), reads_on);
            let response = timeout(limit, response).await?;
            let result = response.as_ref().map(|it| (it.status, it.problem().map(|it| it.detail)));
            world.trace.log(&format!("{url}: {result:?}"));
            let response = response.map_err(|outcome| match outcome {
                RequestOutcome::NotApplied(_) => io::ErrorKind::ConnectionRefused,
                _ => io::ErrorKind::ConnectionReset,
            })?;
            let mut whole =
                Response::builder().status(response.status).body(response.body).unwrap();
            *whole.headers_mut() = response.headers;
            Ok(whole)
        })
    }
}

/// Counts the bookmarks of a watch, and returns whether its connection breaks after this chunk.
fn ends_watch(chunk: &[u8], bookmarks: &mut usize) -> bool {
    let text = String::from_utf8_lossy(chunk);
    *bookmarks += text.matches(r#""bookmark""#).count();
    *bookmarks >= 2 || text.contains(r#""synced""#) || text.contains(r#""commit""#)
}

impl User {
    /// Returns the environment of a program whose clock is right.
    pub fn env(&self) -> Env {
        env(&self.world, Arc::default(), self.rng().u64(..))
    }

    /// Returns a client with a random member as its endpoint.
    pub fn client(&self, pinned: bool) -> Client {
        self.client_of(&[self.node()], pinned)
    }

    /// Returns a client with these nodes as its endpoints.
    pub fn client_of(&self, nodes: &[u64], pinned: bool) -> Client {
        self.client_through(self.transport(), nodes, pinned)
    }

    /// Returns the link from a client to the nodes.
    pub fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(Routers(Arc::clone(&self.world)))
    }

    /// Returns a client that reaches these nodes through a link of its own.
    pub fn client_through(&self, link: Arc<dyn Transport>, nodes: &[u64], pinned: bool) -> Client {
        let mut connections = ConnectionOptions::default();
        connections.transport = Some(link);
        let endpoints = nodes.iter().map(|node| address(*node)).collect();
        let options = ClientOptions { endpoints, timeout: CALL_MAX, pinned };
        Client::with_connections(connections, options, &self.env()).unwrap()
    }
}
