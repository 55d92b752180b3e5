//! Brings commands and questions to the host that leads the store.
//!
//! Clients can use any host. If it does not lead the store, it sends the encoded command to the one that does, over a connection
//! that stays open. Each command has a request id. So if the leader is lost, the command is sent to the next one, and is done once
//! all the same.
//!
//! # Not here
//! - Finding the leader and repeating calls: [`Call::serve`].

use bytes::Bytes;
use tonic::{Request, Response, Status, async_trait};
use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::{Kind, RequestId, ShardId};

use crate::proto::z4kv::relay_server::Relay;
use crate::proto::z4kv::{Answered, AskRequest, RunRequest};
use crate::store::Store;

/// The gRPC service with which other hosts forward requests to this one.
pub(crate) struct RelayService(pub(crate) Store);

#[async_trait]
impl Relay for RelayService {
    async fn run(&self, request: Request<RunRequest>) -> Result<Response<Answered>, Status> {
        self.0
            .unary(request, async |store, call, request| run(call, store.shard()?, checked(request)?).await)
            .await
    }

    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<Answered>, Status> {
        self.0.unary(request, async |store, call, request| ask(call, store.shard()?, request).await).await
    }
}

/// Checks a command that has arrived as bytes. Any client can call this service, and a log entry that cannot be decoded
/// would stop every replica, also after a restart.
fn checked(request: RunRequest) -> Result<RunRequest, Failure> {
    let command = z4_kv::Command::decode(&request.command)
        .map_err(|error| Failure::invalid("command", reason::MESSAGE_MALFORMED, error))?;
    Ok(RunRequest { grows: command.grows(), ..request })
}

/// Runs a command on the leader of `shard`.
pub(crate) async fn run(call: Call<'_>, shard: ShardId, request: RunRequest) -> Result<Answered, Failure> {
    let here = async |RunRequest { command, grows, request_id }: RunRequest| {
        let id = <[u8; 16]>::try_from(&request_id[..]).map_err(|_| {
            Failure::new(Kind::Invalid, reason::REQUEST_ID_INVALID, "request_id: must have 16 bytes")
        })?;
        let request = z4_host::Request { command, grows, id: Some(RequestId(u128::from_be_bytes(id))) };
        // This future is large. Without the box, each of the callers would copy it.
        let answer = call.write(Box::pin(call.handle().propose(shard, request))).await?;
        Ok(answered(call, shard, answer))
    };
    call.serve(shard, request, here).await
}

/// Sends a read-only query to the leader of `shard`.
pub(crate) async fn ask(call: Call<'_>, shard: ShardId, request: AskRequest) -> Result<Answered, Failure> {
    let here = async |AskRequest { question }: AskRequest| {
        let answer = call.read(Box::pin(call.handle().query(shard, question))).await?;
        Ok(answered(call, shard, answer))
    };
    call.serve(shard, request, here).await
}

fn answered(call: Call<'_>, shard: ShardId, answer: z4_host::Answer) -> Answered {
    Answered {
        answer: answer.bytes,
        term: call.handle().term(shard).unwrap_or_default().0,
        index: answer.index.0,
    }
}

/// Returns a request to run this command once.
pub(crate) fn once(command: Bytes, grows: bool, id: RequestId) -> RunRequest {
    RunRequest { command, grows, request_id: Bytes::copy_from_slice(&id.0.to_be_bytes()) }
}
