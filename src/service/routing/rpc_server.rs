//! Serves the requests of other nodes: forwarded requests and replica reads.
//!
//! Promises: executes a request on this node or rejects it; forwards it only as a relay
//! (`shortcut`), so a request is forwarded twice at most, whatever each node knows of the others.

use std::time::Duration;

use bytes::Bytes;
use tracing::Instrument;

use super::forward::{ForwardError, Forwarded, GroupRequest, GroupResponse};
use super::local::{LocalExecution, execute_local};
use super::near_reads;
use super::peer_memory::{PeerMemory, RequestSize, query_bytes, request_size};
use super::shortcut::Shortcut;
use crate::Service;
use crate::limits::{MEMORY_UNRESERVED_BYTES, PROPOSAL_GRACE, STOP_FORWARDED_WRITES_MAX};
use crate::replica_read::messages::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::replica_read::parts::first_part;
use crate::replica_read::serve::serve_query;
use crate::rpc_channels::{self, FIRST_PAGES, FORWARD, FORWARD_BATCH, LAST_USAGE, REPLICA_READ};
use tetrarch_model::NodeId;
use tetrarch_peer::{Channel, PeerRequestHandler, Rejected, serve_calls};
use tetrarch_runtime::boxed;

/// The most hops that a request may have when it arrives.
const HOPS_MAX: u8 = 1;

/// Serves the channels of the service. The RPC dispatcher of the node calls it.
#[derive(Clone, Debug)]
pub struct ServiceRpcServer {
    service: Service,
}

#[boxed]
impl PeerRequestHandler for ServiceRpcServer {
    fn takes(&self, channel: Channel) -> bool {
        rpc_channels::is_own(channel)
    }

    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        // The bytes of these replies hold a reservation of memory.
        if FORWARD.accepts(channel, &body) {
            return Ok(self.handle(from, FORWARD.decode_request(&body)?).await);
        }
        if FIRST_PAGES.accepts(channel, &body) {
            let request = FIRST_PAGES.decode_request(&body)?;
            return Ok(Box::pin(self.service.coordinator.serve_first_pages(request)).await);
        }
        if REPLICA_READ.accepts(channel, &body) {
            return Ok(self.replica_read(REPLICA_READ.decode_request(&body)?).await);
        }
        let coordinator = &self.service.coordinator;
        serve_calls!(from, channel, &body, {
            LAST_USAGE(slots) => coordinator.usage.last_known_of(&slots),
            FORWARD_BATCH(batch) => {
                let _running = coordinator.forwarded_writes.token();
                coordinator.execute_batch(from, batch).await
            },
        })
    }
}

/// Waits until the writes of other nodes have their responses, and relays no more. A
/// connection that is closed before leaves their outcome unknown.
#[boxed]
pub async fn finish_forwarded_writes(service: &Service) {
    let coordinator = &service.coordinator;
    let until = tokio::time::Instant::now() + STOP_FORWARDED_WRITES_MAX;
    coordinator.forwarded_writes.close();
    if tokio::time::timeout_at(until, coordinator.forwarded_writes.wait()).await.is_err() {
        tracing::warn!("the node stopped before it had answered all writes of other nodes");
    }
    // Distant nodes still send writes, until a refusal tells them who leads.
    let informed = tokio::time::Instant::now() + 2 * coordinator.leaders.longest_distance();
    tokio::time::sleep_until(informed.min(until)).await;
}

impl ServiceRpcServer {
    /// Creates the server for the service of this node.
    pub fn new(service: Service) -> Self {
        Self { service }
    }

    /// Executes a forwarded request. Cancel-safe: a dropped proposal continues by itself.
    async fn handle(&self, from: NodeId, forwarded: Forwarded) -> Bytes {
        let span = tracing::debug_span!(
            "forwarded",
            node = %self.service.coordinator.node,
            %from,
            group = %forwarded.group,
            request_id = forwarded.request_id.as_str(),
        );
        let RequestSize { bytes, load } = request_size(&forwarded.request);
        if load > 0 && !matches!(forwarded.shortcut, Some(Shortcut::Relay(_))) {
            self.service.coordinator.groups.count_forwarded(forwarded.group, from, load);
        }
        let writes = &self.service.coordinator.forwarded_writes;
        let _running = forwarded.request.is_write().then(|| writes.token());
        let mut memory = PeerMemory::new(self.service.memory());
        let response =
            self.execute_within(from, forwarded, bytes, &mut memory).instrument(span).await;
        memory.hold(FORWARD.encode_reply(&response))
    }

    /// Executes a request within the memory budget: a write after it has reserved its longest reply,
    /// and a read again if it had to wait for the memory of its row.
    async fn execute_within(
        &self,
        from: NodeId,
        mut forwarded: Forwarded,
        mut bytes: usize,
        memory: &mut PeerMemory<'_>,
    ) -> Result<GroupResponse, ForwardError> {
        let clock = &self.service.coordinator.env.clock;
        let deadline = clock.now() + forwarded.remaining;
        loop {
            if bytes > MEMORY_UNRESERVED_BYTES {
                let reserved = match forwarded.shortcut {
                    Some(Shortcut::Relay(_)) => memory.reserve_as_relay(bytes),
                    _ => memory.reserve(bytes, deadline.since(clock.now())).await,
                };
                reserved.map_err(|_exhausted| ForwardError::Overloaded)?;
                forwarded.remaining = deadline.since(clock.now());
            }
            let response = self.execute(from, &forwarded, memory).await?;
            match memory.lacks_capacity_for(&response) {
                Some(needed) => bytes = needed,
                None => return Ok(response),
            }
        }
    }

    async fn execute(
        &self,
        from: NodeId,
        forwarded: &Forwarded,
        memory: &mut PeerMemory<'_>,
    ) -> Result<GroupResponse, ForwardError> {
        if forwarded.hops > HOPS_MAX {
            let reason = format!("forwarded {} times", forwarded.hops);
            return Err(ForwardError::Malformed { reason });
        }
        let coordinator = &self.service.coordinator;
        let ticket = match forwarded.shortcut {
            Some(Shortcut::Relay(relay)) => {
                return Box::pin(coordinator.relay(relay, forwarded)).await;
            }
            Some(Shortcut::Ticket(ref ticket)) => Some(ticket),
            None => None,
        };
        let now = coordinator.env.clock.now();
        let mut deadline = now + forwarded.remaining;
        if let Some(expires) = forwarded.expires {
            let expires =
                coordinator.process_clock.instant(expires).filter(|expires| *expires > now);
            deadline = deadline.min(expires.ok_or(ForwardError::TimedOut)?);
        }
        let execution = LocalExecution {
            coordinator,
            group: forwarded.group,
            epoch: forwarded.epoch,
            deadline,
            ticket,
        };
        if matches!(forwarded.request, GroupRequest::Read(_) | GroupRequest::Etcd(_))
            && coordinator.groups.leader(forwarded.group) != Some(coordinator.node)
            && let Some(response) =
                Box::pin(near_reads::serve(coordinator, from, forwarded, deadline)).await?
        {
            return Ok(response);
        }
        let is_write = forwarded.request.is_write();
        match tokio::time::timeout(
            forwarded.remaining + 2 * PROPOSAL_GRACE,
            execute_local(execution, &forwarded.request, Some(memory)),
        )
        .await
        {
            Ok(response) => response,
            Err(_) if is_write => {
                Err(ForwardError::Unknown { reason: "no response before the deadline".into() })
            }
            Err(_) => Err(ForwardError::TimedOut),
        }
    }

    /// Serves a read of a scan or a watch from the local replica. Cancel-safe.
    async fn replica_read(&self, request: ReplicaRequest) -> Bytes {
        let coordinator = &self.service.coordinator;
        if coordinator.is_unready_read_replica(request.group) {
            let rejection = ReplicaRejection::Failed("a read replica is still catching up".into());
            return REPLICA_READ.encode_reply(&ReplicaResponse::Rejected(rejection));
        }
        let timeout = Duration::from_millis(request.timeout_ms);
        let deadline = coordinator.env.clock.now() + timeout;
        let mut memory = PeerMemory::new(self.service.memory());
        if let Err(exhausted) = memory.reserve(query_bytes(&request.query), timeout).await {
            let rejection = ReplicaRejection::Failed(exhausted.to_string());
            return REPLICA_READ.encode_reply(&ReplicaResponse::Rejected(rejection));
        }
        let response = serve_query(
            &coordinator.groups,
            &coordinator.env,
            request.group,
            request.query,
            deadline,
        );
        let response = match response.await {
            ReplicaResponse::Changes(changes) => first_part(changes),
            response => response,
        };
        memory.hold(REPLICA_READ.encode_reply(&response))
    }
}
