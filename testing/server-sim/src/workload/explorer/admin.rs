//! Probes for what only an admin may do: the cluster, users, and the key-value store.

use std::net::SocketAddr;

use z4_access::{AccessCommand, RoleScope, User};
use z4_kv::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, Put, RangeQuery, ReadRequest, Txn, TxnCondition,
    TxnOperation,
};
use z4_net::{RemotePeer, TlsIdentity};
use z4_registry::RegistryCommand;
use z4_service::{CallContext, KvChangeFeed};
use z4_types::{DurationMs, Failure};

use super::{Probe, Sandbox, probes};
use crate::world::{below, one_in, pick, random};

pub(super) const PROBES: &[Probe] = probes![inspect_cluster, tag_host, manage_user, use_keys, watch_keys];

async fn inspect_cluster(call: CallContext<'_>, _: &Sandbox) -> Result<(), Failure> {
    let cluster = call.cluster();
    _ = cluster.inspect()?.overview().failures_tolerated();
    cluster.snapshot().await?;
    cluster.surveys().await?;
    cluster.moves(None).await?;
    cluster.find_shard("kv", one_in(2)).await?;
    cluster.changes(0, 10).await?;
    call.upgrade(None).await?;
    call.queues().policies()?;
    assert_eq!(cluster.bugs().await?, [], "P21: a command has triggered a bug");
    Ok(())
}

async fn tag_host(call: CallContext<'_>, _: &Sandbox) -> Result<(), Failure> {
    let handle = call.cluster().inspect()?;
    let mut changes = handle.follow_changes(None);
    let host = handle.identity().host.clone();
    call.cluster().wait_until_counted(&host).await?;
    call.cluster()
        .operate(RegistryCommand::TagHost {
            host,
            set: [("rack".into(), below(1_000).to_string())].into(),
            remove: Vec::new(),
        })
        .await?;
    call.read(changes.next()).await?;
    Ok(())
}

async fn manage_user(call: CallContext<'_>, _: &Sandbox) -> Result<(), Failure> {
    let name = format!("guest-{:x}", random());
    let (token, mut stored) = call.users().new_expiring_token(DurationMs(600_000))?;
    if one_in(2) {
        call.users().make_access_key(&token, &mut stored).await?;
    }
    let user = User {
        roles: [("viewer".into(), RoleScope::default())].into(),
        tokens: vec![stored],
        ..User::default()
    };
    call.users().change(AccessCommand::CreateUser { name: name.clone(), user }).await?;
    call.users().table()?;

    let service = call.service();
    let remote = RemotePeer { address: SocketAddr::from(([192, 0, 2, 1], 1)), proof: TlsIdentity::Nothing };
    let guest = service.login(&remote, Some(token.as_bytes())).await?;
    guest.count_connection(&mut Vec::new())?;
    guest.call().users().own()?;
    let cookie = guest.begin_in_browser()?;
    service.login_by_cookie(&remote, &cookie).await?;
    service.log_out(&cookie).await?;

    let unconfirmed = call.users().change(AccessCommand::RemoveUser { name }).await?;
    if service.is_secured() && unconfirmed.is_empty() {
        assert!(
            service.login(&remote, Some(token.as_bytes())).await.is_err(),
            "P16: a removed user has logged in"
        );
        guest.revoked().await;
    }
    Ok(())
}

async fn use_keys(call: CallContext<'_>, _: &Sandbox) -> Result<(), Failure> {
    let range = || KeyRange::prefix(b"scratch/");
    let lease = 1 + below(2).cast_signed();
    let put = Put { key: format!("scratch/{}", below(3)).into(), lease: pick(&[0, lease]), ..Put::default() };
    let query = RangeQuery { range: range(), ..RangeQuery::default() };
    let txn = Txn {
        compares: vec![TxnCondition {
            range: range(),
            result: ComparisonOp::Less,
            expected: ExpectedValue::Version(2),
        }],
        then: vec![TxnOperation::Put(put), TxnOperation::Range(query.clone())],
        otherwise: vec![TxnOperation::Delete(Delete { range: range(), previous: true })],
    };
    let last = pick(&[
        Command::Renew { id: lease },
        Command::Revoke { id: lease },
        Command::Compact { revision: 2 },
    ]);
    for command in [Command::Grant { id: lease, seconds: 5 }, Command::Txn(txn), last] {
        _ = call.keys().run(&command, None).await?;
    }

    let read = pick(&[
        ReadRequest::Range(query),
        ReadRequest::Lease { id: lease, with_keys: true },
        ReadRequest::Hash { revision: 0 },
    ]);
    _ = call.keys().ask(&read).await?;
    _ = call.keys().ask_stale(&read).await?;
    Ok(())
}

async fn watch_keys(call: CallContext<'_>, _: &Sandbox) -> Result<(), Failure> {
    // A watch has no deadline of its own.
    let watch = async {
        let mut feed = KvChangeFeed::open(call.service()).await?;
        _ = call.keys().run(&Command::Put(Put { key: "watched".into(), ..Put::default() }), None).await?;
        feed.next().await
    };
    call.read(async { Ok(watch.await) }).await??;
    Ok(())
}
