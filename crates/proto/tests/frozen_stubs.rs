//! Names the gRPC stubs, as `server/tests/frozen` names all other exports. The test is that this program compiles.
#![cfg(feature = "grpc")]

use std::convert::Infallible;
use std::fmt::Debug;
use std::sync::Arc;

use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::tokio_stream::Empty;
use tonic::codegen::{InterceptedService, Service, http};
use tonic::server::NamedService;
use tonic::{Response, Status, Streaming};

type Reply<T> = Result<Response<T>, Status>;

#[derive(Debug)]
struct Handler;

fn is_shared(_: &(impl Clone + Debug + Send + Sync + Unpin)) {}
fn is_service(_: &(impl NamedService + Service<http::Request<Body>, Error = Infallible>)) {}
fn replies<T>(_: impl Future<Output = Reply<T>> + Send) {}

/// Selects the first type for a stream, and otherwise the second.
macro_rules! either {
    (; $stream:ty, $single:ty) => {
        $single
    };
    ($is_stream:ident; $stream:ty, $single:ty) => {
        $stream
    };
}

/// Implements a service with exactly these methods, and calls each with its client. Brackets mark streams.
macro_rules! service {
    ($($package:ident)::+, $clients:ident::$client:ident, $servers:ident::{$service:ident, $server:ident};
     $($method:ident($request:ident $([$requests:ident])?) -> $response:ident $([$responses:ident])?;)*) => {
        const _: fn() = {
            use proto::$($package)::+::{$clients::$client, $servers::{SERVICE_NAME, $server, $service}, *};

            #[tonic::async_trait]
            impl $service for Handler {$(
                $(type $responses = Empty<Result<$response, Status>>;)?

                async fn $method(
                    &self,
                    _: tonic::Request<either!($($requests)?; Streaming<$request>, $request)>,
                ) -> Reply<either!($($responses)?; Empty<Result<$response, Status>>, $response)> {
                    Err(Status::unimplemented(SERVICE_NAME))
                }
            )*}

            || {
                let _: InterceptedService<$server<Handler>, _> = $server::with_interceptor(Handler, Ok);
                let server = $server::from_arc(Arc::new(Handler)).accept_compressed(Gzip).send_compressed(Gzip);
                let server = server.max_decoding_message_size(0_usize).max_encoding_message_size(0_usize);
                is_shared(&server);
                is_service(&server);
                let _: $client<InterceptedService<_, _>> = $client::with_interceptor($server::new(Handler), Ok);
                let _: $client<_> = $client::with_origin($server::new(Handler), http::Uri::default());
                let client = $client::new(server).accept_compressed(Gzip).send_compressed(Gzip);
                let mut client = client.max_decoding_message_size(0_usize).max_encoding_message_size(0_usize);
                is_shared(&client);
                $(let _ = |request: either!($($requests)?; Empty<$request>, $request)| {
                    replies::<either!($($responses)?; Streaming<$response>, $response)>(client.$method(request));
                };)*
            }
        };
    };
}

service! {
    etcdserverpb, kv_client::KvClient, kv_server::{Kv, KvServer};
    range(RangeRequest) -> RangeResponse;
    range_stream(RangeRequest) -> RangeStreamResponse [RangeStreamStream];
    put(PutRequest) -> PutResponse;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    txn(TxnRequest) -> TxnResponse;
    compact(CompactionRequest) -> CompactionResponse;
}

service! {
    etcdserverpb, watch_client::WatchClient, watch_server::{Watch, WatchServer};
    watch(WatchRequest [stream]) -> WatchResponse [WatchStream];
}

service! {
    etcdserverpb, lease_client::LeaseClient, lease_server::{Lease, LeaseServer};
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    lease_keep_alive(LeaseKeepAliveRequest [stream]) -> LeaseKeepAliveResponse [LeaseKeepAliveStream];
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;
}

service! {
    etcdserverpb, cluster_client::ClusterClient, cluster_server::{Cluster, ClusterServer};
    member_add(MemberAddRequest) -> MemberAddResponse;
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse;
    member_update(MemberUpdateRequest) -> MemberUpdateResponse;
    member_list(MemberListRequest) -> MemberListResponse;
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
}

service! {
    etcdserverpb, maintenance_client::MaintenanceClient, maintenance_server::{Maintenance, MaintenanceServer};
    alarm(AlarmRequest) -> AlarmResponse;
    status(StatusRequest) -> StatusResponse;
    defragment(DefragmentRequest) -> DefragmentResponse;
    hash(HashRequest) -> HashResponse;
    hash_kv(HashKvRequest) -> HashKvResponse;
    snapshot(SnapshotRequest) -> SnapshotResponse [SnapshotStream];
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
    downgrade(DowngradeRequest) -> DowngradeResponse;
}

service! {
    etcdserverpb, auth_client::AuthClient, auth_server::{Auth, AuthServer};
    auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    auth_status(AuthStatusRequest) -> AuthStatusResponse;
    authenticate(AuthenticateRequest) -> AuthenticateResponse;
    user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    user_list(AuthUserListRequest) -> AuthUserListResponse;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}

service! {
    v3electionpb, election_client::ElectionClient, election_server::{Election, ElectionServer};
    campaign(CampaignRequest) -> CampaignResponse;
    proclaim(ProclaimRequest) -> ProclaimResponse;
    leader(LeaderRequest) -> LeaderResponse;
    observe(LeaderRequest) -> LeaderResponse [ObserveStream];
    resign(ResignRequest) -> ResignResponse;
}

service! {
    v3lockpb, lock_client::LockClient, lock_server::{Lock, LockServer};
    lock(LockRequest) -> LockResponse;
    unlock(UnlockRequest) -> UnlockResponse;
}

service! {
    grpc::health::v1, health_client::HealthClient, health_server::{Health, HealthServer};
    check(HealthCheckRequest) -> HealthCheckResponse;
    watch(HealthCheckRequest) -> HealthCheckResponse [WatchStream];
    list(HealthListRequest) -> HealthListResponse;
}
