//! What a client asks about the cluster and itself: members, status, alarms, and authentication.

use crate::call::{Call, TERM, header};
use crate::failure::Failure;
use crate::limits::ETCD_VERSION;
use crate::routes::not_served;
use crate::store::EtcdNamespace;
use tetrarch_etcd_client::Code;
use tetrarch_etcd_client::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, AuthRoleListRequest, AuthStatusRequest,
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, DefragmentRequest,
    HeaderResponse, Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};
use tetrarch_service::Access;

/// `AlarmRequest::action` that raises an alarm.
const ACTIVATE: i32 = 1;

/// The alarm of a full quota or full disks.
const NO_SPACE: i32 = 1;

pub(crate) async fn members(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: MemberListRequest,
) -> Result<MemberListResponse, Failure> {
    let scheme = if call.listener.options.is_https { "https" } else { "http" };
    let members = namespace.members().into_iter().map(|member| Member {
        id: member.node.0,
        name: format!("node-{}", member.node),
        peer_urls: vec![format!("{scheme}://{}", member.address)],
        client_urls: member.urls,
    });
    Ok(MemberListResponse {
        header: header(call.service(), namespace, 0),
        members: members.collect(),
    })
}

pub(crate) async fn status(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: StatusRequest,
) -> Result<StatusResponse, Failure> {
    let status = namespace.status(&call.context()).await?;
    let is_full = namespace.is_full(&call.context()).await.ok();
    let errors = [
        (status.leader.is_none(), "etcdserver: no leader"),
        (is_full == Some(true), "alarm:NOSPACE"),
        (is_full.is_none(), "the usage of the quota is unknown"),
        (!status.is_size_known, "the size is unknown: a group has not reported it"),
    ];
    // Clients take a size of 0 for a missing one.
    let bytes = status.bytes.max(1).cast_signed();
    Ok(StatusResponse {
        header: header(call.service(), namespace, status.revision),
        version: ETCD_VERSION.to_owned(),
        db_size: bytes,
        db_size_in_use: bytes,
        leader: status.leader.map_or(0, |node| node.0),
        raft_index: status.index,
        raft_applied_index: status.index,
        raft_term: TERM,
        errors: errors
            .into_iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, text)| text.to_owned())
            .collect(),
    })
}

/// Lists the alarm of a full quota or full disks. It ends by itself, so there is never one to deactivate.
pub(crate) async fn alarm(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: AlarmRequest,
) -> Result<AlarmResponse, Failure> {
    if request.action == ACTIVATE {
        let text =
            "Tetrarch raises no alarm on request: `tetrarch ns set --quota 0` stops the puts";
        return Err(Failure::new(Code::UNIMPLEMENTED, text));
    }
    let revision = namespace.revision(&call.context()).await?;
    let is_listed = request.action == 0
        && matches!(request.alarm, 0 | NO_SPACE)
        && namespace.is_full(&call.context()).await?;
    let alarms =
        is_listed.then(|| AlarmMember { member_id: call.service().node().0, alarm: NO_SPACE });
    Ok(AlarmResponse {
        header: header(call.service(), namespace, revision),
        alarms: alarms.into_iter().collect(),
    })
}

/// Does nothing: the nodes free the space of removed rows by themselves.
pub(crate) async fn defragment(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: DefragmentRequest,
) -> Result<HeaderResponse, Failure> {
    let revision = namespace.revision(&call.context()).await?;
    Ok(HeaderResponse { header: header(call.service(), namespace, revision) })
}

/// Returns the password as the token, if it is a token of the user.
pub(crate) async fn authenticate(call: &mut Call<'_>) -> Result<AuthenticateResponse, Failure> {
    let AuthenticateRequest { name, password } = call.message().await?;
    call.request.audit().detail("user", &name);
    call.present(&password);
    let is_other = |access: &Access| access.user().is_some_and(|user| user != name);
    match call.authorize(|access| is_other(access).then(|| format!("the name {name:?}"))).await {
        Err(failure)
            if matches!(failure.status.code, Code::UNAUTHENTICATED | Code::PERMISSION_DENIED) =>
        {
            Err(Failure::anonymous("authentication failed, invalid user ID or password"))
        }
        Err(failure) => Err(failure),
        Ok(()) if call.request.access().user().is_none() => {
            Err(Failure::new(Code::FAILED_PRECONDITION, "authentication is not enabled"))
        }
        Ok(()) => {
            let namespace = call.namespace().await?;
            Ok(AuthenticateResponse {
                header: header(call.service(), &namespace, 0),
                token: password,
            })
        }
    }
}

/// Lists no roles while the cluster requires no authentication, as a new etcd does. Clients check their connection so.
pub(crate) async fn role_list(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: AuthRoleListRequest,
) -> Result<HeaderResponse, Failure> {
    if call.request.access().user().is_some() {
        return Err(not_served("Auth/RoleList"));
    }
    let revision = namespace.revision(&call.context()).await?;
    Ok(HeaderResponse { header: header(call.service(), namespace, revision) })
}

/// Returns whether the cluster requires authentication. The epoch of the catalog stands for etcd's revision of the
/// users and roles: it rises when they change.
pub(crate) async fn auth_status(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    _: AuthStatusRequest,
) -> Result<AuthStatusResponse, Failure> {
    let revision = namespace.revision(&call.context()).await?;
    Ok(AuthStatusResponse {
        header: header(call.service(), namespace, revision),
        enabled: call.request.access().user().is_some(),
        auth_revision: call.service().catalog().map_or(0, |catalog| catalog.epoch),
    })
}
