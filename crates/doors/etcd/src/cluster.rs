//! The service `Cluster`: the hosts of the cluster, as members.
//!
//! In etcd, an operator first adds a member with its address and then starts it. The registry has *invitations* for
//! this. A host can also join without one, see `Z4_JOIN`. A *learner* is a host that has a copy of the store, but no
//! vote and no other data until it is promoted.

use std::time::Duration;

use tonic::{Request, Response, Status, async_trait};
use z4_host::HostStatus;
use z4_proto::reason;
use z4_service::RetryBackoff;
use z4_types::{ErrorKind, Failure};

use crate::members::KnownMember;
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
fn find(store: &Store, member: u64) -> Result<KnownMember, Failure> {
    members::find(store.operate()?, member).ok_or_else(member_not_found)
}

fn member_not_found() -> Failure {
    failures::failure(ErrorKind::NotFound, "member not found")
}

/// Returns the address in a list of URLs. etcd allows several. We need one, because a host of z4 has one address for
/// other hosts.
fn address_of<'a>(store: &Store, urls: &'a [String]) -> Result<&'a str, Failure> {
    // The secret decides whether hosts speak TLS, and not the URL. But `https` must not promise what is not there.
    let is_possible = |scheme| scheme == "http" || scheme == "https" && store.service().is_secured();
    let address = match urls {
        [url] => url.split_once("://").filter(|(scheme, _)| is_possible(*scheme)),
        _ => None,
    };
    let address = address.map(|(_, address)| address.trim_end_matches('/'));
    let is_valid = |address: &&str| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    address
        .filter(is_valid)
        .ok_or_else(|| failures::failure(ErrorKind::Invalid, "given member URLs are invalid"))
}

/// Converts the failure of a membership change into the error that etcd would return.
fn refused(failure: Failure) -> Failure {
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
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Failure> {
    if request.linearizable {
        // Without a majority, the list could be old.
        store.status().await?;
    } else if store.is_led() && !store.is_here() {
        // Only the leader can tell this host the term for the header. The list is worth having without it.
        drop(store.clone().within(Duration::from_secs(1)).status().await);
    }
    let members = members::all(store.inspect()?);
    Ok(pb::MemberListResponse { header: store.headers().without_revision(), members })
}

/// Invites a new host, so that it can join the cluster when it starts.
async fn add(store: Store, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, Failure> {
    let (handle, address) = (store.operate()?, address_of(&store, &request.peer_ur_ls)?);
    store
        .call()
        .cluster()
        .change(|handle| handle.invite(address, request.is_learner))
        .await
        .map_err(refused)?;
    let members = members::all(handle);
    let is_new =
        |member: &&pb::Member| address_of(&store, &member.peer_ur_ls).is_ok_and(|known| known == address);
    let member = members.iter().find(is_new).cloned();
    Ok(pb::MemberAddResponse { header: store.headers().without_revision(), member, members })
}

/// Removes a host, and waits until all its data has moved to other hosts. Until then it has to go on running.
async fn remove(store: Store, request: pb::MemberRemoveRequest) -> Result<pb::MemberRemoveResponse, Failure> {
    let handle = store.operate()?;
    match members::find_to_remove(handle, request.id).ok_or_else(member_not_found)? {
        KnownMember::Invited(address) => {
            store.call().cluster().change(|handle| handle.withdraw_invitation(&address)).await?
        }
        KnownMember::Host(host) => {
            let mut left = store
                .call()
                .cluster()
                .change(|handle| handle.remove_peer(&host.id))
                .await
                .map_err(refused)?;
            let mut pauses = RetryBackoff::default();
            while left > 0 || handle.registry().members().any(|member| member.id == host.id) {
                let what = format!(
                    "host {} is being removed, but its replicas of {left} shards still have to move to \
                     other hosts. Keep it running until `member remove` succeeds or `z4t shard list` no \
                     longer shows it",
                    host.id
                );
                store.call().pause(&mut pauses, failures::failure(ErrorKind::Unavailable, &what)).await?;
                left = handle.shards_left_on(&host.id).await.unwrap_or(left);
            }
        }
    }
    let members = members::all(handle);
    Ok(pb::MemberRemoveResponse { header: store.headers().without_revision(), members })
}

/// Changes the address at which other hosts call a member. As in etcd, it must then be started with that address.
async fn update(store: Store, request: pb::MemberUpdateRequest) -> Result<pb::MemberUpdateResponse, Failure> {
    let (handle, address) = (store.operate()?, address_of(&store, &request.peer_ur_ls)?);
    match find(&store, request.id)? {
        KnownMember::Host(host) if host.address == address => {}
        KnownMember::Host(host) => {
            store
                .call()
                .cluster()
                .change(|handle| handle.set_address(&host.id, address))
                .await
                .map_err(refused)?;
        }
        KnownMember::Invited(old) if old == address => {}
        KnownMember::Invited(old) => {
            let is_learner =
                handle.registry().invited.iter().any(|known| known.address == old && known.learner);
            store
                .call()
                .cluster()
                .change(|handle| handle.invite(address, is_learner))
                .await
                .map_err(refused)?;
            store.call().cluster().change(|handle| handle.withdraw_invitation(&old)).await?;
        }
    }
    let members = members::all(handle);
    Ok(pb::MemberUpdateResponse { header: store.headers().without_revision(), members })
}

/// Promotes a host that has joined as a learner, so that it votes and gets its share of all shards. Waits until it has
/// its copy of the store, and then until it votes.
async fn promote(
    store: Store,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Failure> {
    let handle = store.operate()?;
    match find(&store, request.id)? {
        KnownMember::Host(host) if host.status == HostStatus::Learner => {
            let (shard, mut pauses) = (store.service().key_store()?, RetryBackoff::default());
            while handle.registry().replica_on(shard, &host.id).is_some_and(|copy| copy.observed.is_none()) {
                store.call().pause(&mut pauses, failures::precondition(NOT_IN_SYNC)).await?;
            }
            store.call().cluster().change(|handle| handle.undrain(&host.id)).await?;

            // etcd's clients cannot repeat this call, and only know the store. So at the deadline, that is enough.
            let counted = store.call().cluster().wait_until_counted(&host.id).await;
            let registry = handle.registry();
            if !registry.shard(shard).is_some_and(|shard| registry.is_placed(shard)) {
                counted?;
            }
        }
        KnownMember::Host(_) => return Err(failures::precondition("can only promote a learner member")),
        KnownMember::Invited(_) => return Err(failures::precondition(NOT_IN_SYNC)),
    }
    let members = members::all(handle);
    Ok(pb::MemberPromoteResponse { header: store.headers().without_revision(), members })
}
