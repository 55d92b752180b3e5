//! The service `Cluster`: the hosts of the cluster, as members.
//!
//! In etcd, an operator first adds a member with its address and then starts it. The registry has *invitations* for this. A host
//! can also join without one, see `Z4_JOIN`. A *learner* is a host that has a copy of the store, but no
//! vote and no other data until it is promoted.

use std::time::Duration;

use tokio::time::timeout_at;
use tonic::{Request, Response, Status, async_trait};
use z4_grpc::{Call, Pauses};
use z4_host::{Error, HostStatus};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::Kind;

use crate::members::Found;
use crate::pb::cluster_server::Cluster;
use crate::store::Store;
use crate::{failures, members, pb};

/// What etcd says about a learner that does not have the data yet. Clients wait and try again when they see this text.
const NOT_IN_SYNC: &str = "can only promote a learner member which is in sync with leader";

pub(crate) struct ClusterService(pub(crate) Store);

#[async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.0.unary(request, add).await
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.0.unary(request, remove).await
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.0.unary(request, update).await
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.0.unary(request, list).await
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.0.unary(request, promote).await
    }
}

/// Returns the member with this number, or the failure that etcd has for an unknown one.
fn find(store: &Store, member: u64) -> Result<Found, Failure> {
    let found = members::find(store.door.handle(), member);
    found.ok_or_else(|| failures::failure(Kind::NotFound, "member not found"))
}

/// Returns the address in a list of URLs. etcd allows several. We need one, because a host of z4 has one address for other hosts.
fn address_of(urls: &[String]) -> Result<&str, Failure> {
    let address = match urls {
        [url] => url.strip_prefix("http://").map(|address| address.trim_end_matches('/')),
        _ => None,
    };
    let is_valid = |address: &&str| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    address.filter(is_valid).ok_or_else(|| failures::failure(Kind::Invalid, "given member URLs are invalid"))
}

/// Converts the error of a membership change into the error that etcd would return.
fn refused(store: &Store, error: &Error) -> Failure {
    let failure = store.door.failure(error);
    match &*failure.reason {
        reason::ADDRESS_IN_USE => failures::precondition("Peer URLs already exists"),
        reason::LAST_VOTER => {
            failures::precondition("re-configuration failed due to not enough started members")
        }
        _ => failure,
    }
}

pub(crate) async fn list(
    store: Store,
    call: Call<'_>,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Failure> {
    if request.linearizable {
        // Without a majority, the list could be old.
        store.status(call).await?;
    } else if store.is_led() && !store.is_here()? {
        // Only the leader can tell this host the term for the header. The list is worth having without it.
        drop(store.status(call.until(call.deadline.sooner(Duration::from_secs(1)))).await);
    }
    let members = members::all(store.door.handle());
    Ok(pb::MemberListResponse { header: store.headers().without_revision(), members })
}

/// Invites a new host, so that it can join the cluster when it starts.
async fn add(
    store: Store,
    call: Call<'_>,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, Failure> {
    let (handle, address) = (store.door.handle(), address_of(&request.peer_ur_ls)?);
    let invited = timeout_at(call.deadline.at(), handle.invite(address, request.is_learner)).await;
    invited.map_err(|_| z4_grpc::write_expired())?.map_err(|error| refused(&store, &error))?;
    let members = members::all(handle);
    let member = members.iter().find(|member| member.peer_ur_ls == request.peer_ur_ls).cloned();
    Ok(pb::MemberAddResponse { header: store.headers().without_revision(), member, members })
}

/// Removes a host, and waits until all its data has moved to other hosts. Until then it has to go on running.
async fn remove(
    store: Store,
    call: Call<'_>,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Failure> {
    let handle = store.door.handle();
    match find(&store, request.id)? {
        Found::Invited(address) => call.write(handle.withdraw_invitation(&address)).await?,
        Found::Host(host) => {
            let removed = timeout_at(call.deadline.at(), handle.remove_peer(&host.id)).await;
            let removed = removed.map_err(|_| z4_grpc::write_expired())?;
            let mut left = removed.map_err(|error| refused(&store, &error))?;
            let mut pauses = Pauses::default();
            while left > 0 || handle.registry().members().any(|member| member.id == host.id) {
                let what = format!(
                    "host {} is being removed, but the data of {left} shards still has to be moved to other hosts. Keep it \
                     running until `member remove` succeeds or `z4t shard list` no longer shows it",
                    host.id
                );
                pauses.wait(call, failures::failure(Kind::Unavailable, &what)).await?;
                left = handle.shards_left_on(&host.id).await.unwrap_or(left);
            }
        }
    }
    let members = members::all(handle);
    Ok(pb::MemberRemoveResponse { header: store.headers().without_revision(), members })
}

/// Changes the address at which other hosts call a member. As in etcd, it must then be started with that address.
async fn update(
    store: Store,
    call: Call<'_>,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Failure> {
    let (handle, address) = (store.door.handle(), address_of(&request.peer_ur_ls)?);
    match find(&store, request.id)? {
        Found::Host(host) if host.address == address => {}
        Found::Host(host) => {
            let set = timeout_at(call.deadline.at(), handle.set_address(&host.id, address)).await;
            set.map_err(|_| z4_grpc::write_expired())?.map_err(|error| refused(&store, &error))?;
        }
        Found::Invited(old) if old == address => {}
        Found::Invited(old) => {
            let is_learner =
                handle.registry().invited.iter().any(|known| known.address == old && known.learner);
            let invited = timeout_at(call.deadline.at(), handle.invite(address, is_learner)).await;
            invited.map_err(|_| z4_grpc::write_expired())?.map_err(|error| refused(&store, &error))?;
            call.write(handle.withdraw_invitation(&old)).await?;
        }
    }
    let members = members::all(handle);
    Ok(pb::MemberUpdateResponse { header: store.headers().without_revision(), members })
}

/// Promotes a host that has joined as a learner, so that it votes and gets its share of all shards. Waits until it has
/// its copy of the store.
async fn promote(
    store: Store,
    call: Call<'_>,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Failure> {
    let handle = store.door.handle();
    match find(&store, request.id)? {
        Found::Host(host) if host.status == HostStatus::Learner => {
            let (shard, mut pauses) = (store.shard()?, Pauses::default());
            while handle.registry().replica_on(shard, &host.id).is_some_and(|copy| copy.observed.is_none()) {
                pauses.wait(call, failures::precondition(NOT_IN_SYNC)).await?;
            }
            call.write(handle.undrain(&host.id)).await?;
        }
        Found::Host(_) => return Err(failures::precondition("can only promote a learner member")),
        Found::Invited(_) => return Err(failures::precondition(NOT_IN_SYNC)),
    }
    let members = members::all(handle);
    Ok(pb::MemberPromoteResponse { header: store.headers().without_revision(), members })
}
