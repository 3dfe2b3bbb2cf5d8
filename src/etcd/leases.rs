//! The service `Lease`.

use axum::response::Response;
use bytes::Bytes;
use futures_util::TryStreamExt;

use crate::call::{Call, header};
use crate::failure::Failure;
use crate::limits::{RENEWALS_PARALLEL_MAX, TIMEOUT_MAX};
use crate::store::{EtcdNamespace, WatchEnd};
use tetrarch_etcd_client::messages::{
    HeaderResponse, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use tetrarch_model::etcd::Span;
use tetrarch_placement::Right;
use tetrarch_service::{Access, Context};

/// Refuses a client that may write nothing in the namespace.
async fn require_writer(call: &mut Call<'_>, namespace: &EtcdNamespace) -> Result<(), Failure> {
    let lacks = |access: &Access| {
        let may_write = access.allows_some_keys(Right::Write, namespace.name());
        (!may_write).then(|| "the permission `write` for any key of this namespace".to_owned())
    };
    call.authorize(lacks).await
}

fn audit_lease(call: &Call<'_>, id: i64) {
    call.request.audit().detail("lease", &format!("{id:x}"));
}

pub(crate) async fn grant(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: LeaseGrantRequest,
) -> Result<LeaseResponse, Failure> {
    if request.id != 0 {
        audit_lease(call, request.id);
    }
    require_writer(call, namespace).await?;
    let (revision, id, ttl) = namespace.grant(request.id, request.ttl, &call.context()).await?;
    if request.id == 0 {
        audit_lease(call, id);
    }
    Ok(LeaseResponse { header: header(call.service(), namespace, revision), id, ttl })
}

pub(crate) async fn revoke(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: LeaseRevokeRequest,
) -> Result<HeaderResponse, Failure> {
    audit_lease(call, request.id);
    require_writer(call, namespace).await?;
    let revision = namespace.revoke(request.id, &call.context()).await?;
    Ok(HeaderResponse { header: header(call.service(), namespace, revision) })
}

pub(crate) async fn time_to_live(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Failure> {
    audit_lease(call, request.id);
    let (revision, life) = namespace.lease(request.id, request.keys, &call.context()).await?;
    let header = header(call.service(), namespace, revision);
    let missing = LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() };
    let Some(life) = life else { return Ok(missing) };
    let (name, access) = (namespace.name(), call.request.access());
    // The refusal must not name the key.
    if !life.keys.iter().all(|key| access.allows_key(Right::Read, name, key)) {
        call.require(&[(Right::Read, Span { from: Bytes::new(), to: None })]).await?;
    }
    let [ttl, granted_ttl] = [life.remaining, life.ttl].map(|time| time.as_secs().cast_signed());
    Ok(LeaseTimeToLiveResponse { ttl, granted_ttl, keys: life.keys, ..missing })
}

pub(crate) async fn list(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Failure> {
    let (revision, ids) = namespace.leases(&call.context()).await?;
    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: header(call.service(), namespace, revision), leases })
}

/// Renews a lease for each request of a stream. One that has ended gets the time to live 0.
pub(crate) async fn keep_alive(call: &mut Call<'_>) -> Result<Response, Failure> {
    let namespace = call.admit().await?;
    require_writer(call, &namespace).await?;
    let mut requests = call.messages::<LeaseKeepAliveRequest>().await?;
    let (service, admitted) = (call.service().clone(), call.context());
    let waits = service.clone();
    let ids = async_stream::try_stream! {
        loop {
            let next = tokio::select! {
                next = requests.next() => next,
                () = waits.env().tasks.waits_ended() => Err(Failure::from(WatchEnd::Stopping)),
            };
            let Some(LeaseKeepAliveRequest { id }) = next? else { break };
            yield id;
        }
    };
    let audit = call.request.audit();
    let renewals = ids.map_ok(move |id| {
        let (service, namespace, audit) = (service.clone(), namespace.clone(), audit.clone());
        let context =
            Context { deadline: service.env().clock.now() + TIMEOUT_MAX, ..admitted.clone() };
        async move {
            let renewed = namespace.renew(id, &context).await.map_err(Failure::from);
            if let Some(reason) = renewed.as_ref().err().and_then(Failure::denial) {
                audit.refused_lease(id, reason);
            }
            let (revision, ttl) = renewed?;
            let ttl = ttl.map_or(0, |ttl| ttl.as_secs().cast_signed());
            Ok::<_, Failure>(vec![LeaseResponse {
                header: header(&service, &namespace, revision),
                id,
                ttl,
            }])
        }
    });
    Ok(call.stream(renewals.try_buffered(RENEWALS_PARALLEL_MAX)))
}
