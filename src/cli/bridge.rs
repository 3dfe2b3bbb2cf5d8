//! `tetrarch ns bridge`: replicates an eventual namespace between two clusters, both ways.
//!
//! ```text
//!   vector of A, vector of B --> what B lacks: export at A, streamed into import at B
//!                            --> what A lacks: export at B, streamed into import at A
//! ```
//!
//! Promises: both clusters accept writes all the time. No write is sent back to its origin, since
//! each cluster receives only what its vector lacks. The bridge has no state, so it may be stopped,
//! started, or run twice at any time. When a cluster cannot be reached, the bridge retries at its
//! other nodes without a time limit, also at members that were not named. It ends if only one of the clusters
//! requires credentials, unless the user allows that.
//!
//! Relies on: export and import for merging.

use std::borrow::Cow;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::connection::ConnectionArgs;
use super::key::NameArgs;
use super::namespaces::ClusterArgs;
use super::other_cluster::open_target::{self, OpenTargetArgs, REQUIRE_TOKENS};
use super::other_cluster::{self, OtherClusterArgs};
use super::{CommandError, duration, print};
use crate::limits::BRIDGE_PAUSE_MAX;
use tetrarch_client::{Client, ClientError, ExpectedCluster, lacks};
use tetrarch_local_cluster::Credentials;
use tetrarch_model::eventual::Vector;
use tetrarch_model::eventual::identity::{Doubling, ambiguous_actors, would_double};
use tetrarch_runtime::{Backoff, Env, redacted};
use tetrarch_wire::ImportView;

#[derive(Debug, Args)]
pub(super) struct BridgeArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Addresses of nodes of the other cluster.
    #[arg(long, value_name = "URL", value_delimiter = ',', required = true)]
    to: Vec<String>,
    #[command(flatten)]
    other: OtherClusterArgs,
    #[command(flatten)]
    open_target: OpenTargetArgs,
    /// The namespace's name in the other cluster, if it differs.
    #[arg(long, value_name = "NAME")]
    to_ns: Option<String>,
    /// The interval between two checks for new writes.
    #[arg(long, default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Synchronises both clusters once, and exits.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    name: NameArgs,
}

/// One of the two clusters.
#[derive(Debug)]
struct BridgeEnd {
    ns: String,
    credentials: Credentials,
    /// Learns the members of the cluster.
    cluster: Client,
    /// One client for each node given, then for members: a vector is valid only for the node that
    /// the export goes to.
    clients: Vec<Client>,
    /// The index of the client in use.
    current: usize,
}

/// An error, and the cluster that it came from.
#[derive(Debug)]
enum BridgeError {
    Here(ClientError),
    There(ClientError),
    Doubling(Doubling),
    /// Only one of the clusters requires credentials.
    Open(CommandError),
}

#[derive(Debug)]
struct Bridge {
    here: BridgeEnd,
    there: BridgeEnd,
    open_target: OpenTargetArgs,
    as_json: bool,
    /// The number of waiting writes last reported for each direction.
    waiting: [u64; 2],
    /// Whether the nodes in use have passed [`Self::check_names`].
    has_compared: bool,
}

pub(super) async fn run(args: BridgeArgs, env: &Env) -> Result<(), CommandError> {
    let connection = &args.cluster.connection;
    let side = |ns: &str, credentials, endpoints: &[String]| -> Result<_, CommandError> {
        let client = |urls, pinned| connection.build(env, &credentials, urls, pinned);
        let cluster = client(endpoints.to_vec(), connection.endpoints_only)?;
        let clients = endpoints.iter().map(|url| client(vec![url.clone()], true));
        let clients = clients.collect::<Result<_, _>>()?;
        Ok(BridgeEnd { ns: ns.to_owned(), credentials, cluster, clients, current: 0 })
    };
    let to_ns = args.to_ns.as_deref().unwrap_or(args.name.get());
    let mut bridge = Bridge {
        here: side(args.name.get(), connection.credentials()?, &connection.endpoints)?,
        there: side(to_ns, args.other.credentials(connection, &args.to)?, &args.to)?,
        open_target: args.open_target,
        as_json: args.cluster.json,
        waiting: [0; 2],
        has_compared: false,
    };
    let mut backoff = Backoff::new(args.interval, BRIDGE_PAUSE_MAX.max(args.interval));
    let mut last_error = String::new();
    loop {
        bridge.here.cluster.follow_members();
        bridge.there.cluster.follow_members();
        match bridge.pass().await {
            Ok(()) if args.once => return Ok(()),
            Ok(()) => {
                if !std::mem::take(&mut last_error).is_empty() {
                    print::note("both clusters are responding again");
                }
                backoff.reset();
            }
            Err(error) => {
                let text = match &error {
                    BridgeError::Here(cause) => cause.to_string(),
                    BridgeError::Doubling(cause) => cause.to_string(),
                    BridgeError::Open(refusal) => refusal.text.clone(),
                    BridgeError::There(cause) => {
                        other_cluster::error_text(&bridge.there.name(), cause)
                    }
                };
                if args.once || error.is_permanent() {
                    return Err(CommandError::failed(text));
                }
                bridge.use_next_node(&error, connection, env).await?;
                if last_error != text {
                    print::note(format!("{text}; retrying"));
                    last_error = text;
                }
                backoff.grow();
            }
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// The cluster to which writes are sent.
#[derive(Clone, Copy, Debug)]
enum Direction {
    There,
    Here,
}

impl BridgeError {
    /// Whether a retry cannot succeed.
    fn is_permanent(&self) -> bool {
        const PERMANENT_CODES: [&str; 2] = ["copy_mismatch", "mode_unsupported"];
        let (Self::Here(cause) | Self::There(cause)) = self else { return true };
        match cause {
            ClientError::Refused { problem, .. } => {
                PERMANENT_CODES.contains(&problem.code.as_str())
            }
            _ => false,
        }
    }
}

impl BridgeEnd {
    fn client(&self) -> &Client {
        // There is at least one client, and `current` is below their number.
        self.clients
            .get(self.current)
            .or_else(|| self.clients.first())
            .expect("each cluster has a node")
    }

    async fn vector(&self) -> Result<String, ClientError> {
        Ok(self.client().vector(&self.ns).await?.vector)
    }

    fn name(&self) -> Cow<'_, str> {
        redacted(self.client().endpoints().first().map_or("", String::as_str))
    }
}

impl Bridge {
    /// Sends each cluster the writes that it lacks.
    async fn pass(&mut self) -> Result<(), BridgeError> {
        let ours = self.here.vector().await.map_err(BridgeError::Here)?;
        let theirs = self.there.vector().await.map_err(BridgeError::There)?;
        self.check_protection().await?;
        if let (Ok(ours), Ok(theirs)) = (ours.parse(), theirs.parse()) {
            self.check_names(&ours, &theirs).await?;
        }
        // A vector in a later format is left to the other node to read.
        if lacks(&theirs, &ours).unwrap_or(true) {
            self.send(Direction::There, Some(&theirs)).await?;
        }
        if lacks(&ours, &theirs).unwrap_or(true) {
            self.send(Direction::Here, Some(&ours)).await?;
        }
        Ok(())
    }

    /// Fails if the writes of a protected cluster would reach an open one. Either can be opened at any time.
    async fn check_protection(&self) -> Result<(), BridgeError> {
        let is_open_here = open_target::is_open(self.here.client()).await;
        let is_open_here = is_open_here.map_err(BridgeError::Here)?;
        let is_open_there = open_target::is_open(self.there.client()).await;
        let (protected, open, flag) =
            match (is_open_here, is_open_there.map_err(BridgeError::There)?) {
                (false, true) => (self.here.name(), self.there.name(), "--other-token-file"),
                (true, false) => (self.there.name(), self.here.name(), "--token-file"),
                (true, true) | (false, false) => return Ok(()),
            };
        let danger = format!(
            "the cluster at {protected} requires tokens, and that at {open} is open to everybody"
        );
        let remedy = format!("{REQUIRE_TOKENS} there, and give the bridge {flag} admin.token");
        self.open_target.permit(&danger, &remedy).map_err(BridgeError::Open)
    }

    /// Fails if a merge would drop or double writes whose ids a release before 0.4.0 has reused.
    async fn check_names(&mut self, ours: &Vector, theirs: &Vector) -> Result<(), BridgeError> {
        if let Some(doubling) = would_double(ours, theirs) {
            return Err(BridgeError::Doubling(doubling));
        }
        if !self.has_compared && !ambiguous_actors(ours, theirs).is_empty() {
            // The side that has unique ids compares first, and needs all writes for that.
            let is_newer = |vector: &Vector| vector.0.keys().any(|actor| actor.is_random());
            match (is_newer(ours), is_newer(theirs)) {
                (true, false) => self.send(Direction::Here, None).await?,
                (false, true) => self.send(Direction::There, None).await?,
                (true, true) | (false, false) => {}
            }
        }
        self.has_compared = true;
        Ok(())
    }

    async fn send(&mut self, to: Direction, since: Option<&str>) -> Result<(), BridgeError> {
        let mut sides: [(_, fn(_) -> _); 2] =
            [(&self.here, BridgeError::Here), (&self.there, BridgeError::There)];
        sides.rotate_left(to as usize);
        let [(source, source_error), (target, target_error)] = sides;
        let (from, into) = (source.client(), target.client());
        let has_requests = from.exports_requests().await.map_err(source_error)?
            && into.exports_requests().await.map_err(target_error)?;
        let copy = from.export_copy(&source.ns, since, has_requests).await;
        let copy = copy.map_err(source_error)?;
        let imported = into.import_copy(&target.ns, copy.into_stream()).await;
        self.report(to as usize, &imported.map_err(target_error)?);
        Ok(())
    }

    /// Switches to the next node of the cluster that failed.
    async fn use_next_node(
        &mut self,
        error: &BridgeError,
        connection: &ConnectionArgs,
        env: &Env,
    ) -> Result<(), CommandError> {
        self.has_compared = false;
        let side = match error {
            BridgeError::Here(_) | BridgeError::Doubling(_) | BridgeError::Open(_) => {
                &mut self.here
            }
            BridgeError::There(_) => &mut self.there,
        };
        let given = side.cluster.endpoints().len();
        side.current += 1;
        if side.current >= given {
            side.clients.truncate(given);
            let members = side.cluster.reachable_members().await;
            if let Some(id) = side.cluster.learned_cluster() {
                // Another cluster may take the address of a member between two passes.
                let expected = ExpectedCluster::new(id).at_advertised_address();
                for member in members {
                    let client = connection.build(env, &side.credentials, vec![member], true)?;
                    side.clients.push(client.expecting(expected.clone()));
                }
            }
        }
        if side.current >= side.clients.len() {
            side.current = 0;
        }
        Ok(())
    }

    fn report(&mut self, direction: usize, imported: &ImportView) {
        let (from, to) = match direction {
            0 => (&self.here, &self.there),
            _ => (&self.there, &self.here),
        };
        let Some(waiting) = self.waiting.get_mut(direction) else { return };
        if imported.applied == 0 && imported.waiting == *waiting {
            return;
        }
        *waiting = imported.waiting;
        if self.as_json {
            let (from, to) = (from.name(), to.name());
            print::json(&json!({"from": from, "to": to, "applied": imported.applied,
                "known": imported.known, "waiting": imported.waiting, "by_rows": imported.by_rows}));
        } else {
            let rows = if imported.by_rows { ", by rows" } else { "" };
            let (from, to) = (from.name(), to.name());
            print::note(format!("{from} -> {to}: {} writes{rows}", imported.applied));
        }
    }
}
