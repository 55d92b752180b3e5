//! A call, with everything that a method needs to know about it: its door, its deadline, and whether another host
//! has forwarded it.
//!
//! A method says which shard a request is about, and what to do on the host that leads this shard. [`Call::serve`] does
//! it here or asks the other host, and [`Call::serve_stale`] asks any host with a replica. See `forward.rs` for how.

use std::future::Future;

use prost::{Message, Name};
use tokio::time::timeout_at;
use tonic::metadata::MetadataMap;
use z4_host::{Error, Handle, Route};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_types::HostId;

use crate::budget::Waiting;
use crate::deadline::Deadline;
use crate::door::Door;
use crate::failures;
use crate::forward::{self, Destination, Forwarded, Pauses, Served};
use crate::messages::Messages;
use crate::meter::Broken;

/// The name of the metadata that marks a forwarded call. Its value is the name of the host that has forwarded it.
pub const FORWARDED_BY: &str = "z4-forwarded-by";

/// A call that a client has made. See the documentation of the module.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The API that was called, such as the one for tasks or the one for etcd clients.
    pub door: &'a Door,
    /// When the call has to be answered.
    pub deadline: Deadline,
    /// Whether another host has forwarded the call to this one. Then this host answers or refuses the call, but
    /// does not forward it again.
    pub forwarded: bool,
    /// Set if this particular call can safely be made twice, even if the .proto file does not say so about its
    /// method.
    is_repeatable: bool,
}

impl<'a> Call<'a> {
    /// Creates the `Call` for a request that came with this gRPC metadata.
    pub(crate) fn new(door: &'a Door, deadline: Deadline, metadata: &MetadataMap) -> Self {
        Self { door, deadline, forwarded: is_forwarded(metadata), is_repeatable: false }
    }

    /// Returns a call that begins now, with the default deadline: for a part of a stream's work, or for a plain
    /// HTTP request.
    #[must_use]
    pub fn begin(door: &'a Door, forwarded: bool) -> Self {
        Self { door, deadline: Deadline::default_from_now(), forwarded, is_repeatable: false }
    }

    /// Returns this call with another deadline.
    #[must_use]
    pub fn until(self, deadline: Deadline) -> Self {
        Self { deadline, ..self }
    }

    /// Sets whether this request can be sent twice without harm, for example because it has a request id. Only
    /// such requests are sent to the next leader if the first one does not answer.
    #[must_use]
    pub fn repeatable(self, is_repeatable: bool) -> Self {
        Self { is_repeatable, ..self }
    }

    pub(crate) fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }

    /// Returns the host that serves this call.
    #[must_use]
    pub fn handle(&self) -> &'a Handle {
        self.door.handle()
    }

    /// Marks this call as one that waits for something to happen, as long as the returned value exists. A host has
    /// many places for calls that wait, but always keeps some free for others.
    ///
    /// # Errors
    /// `Overloaded` if too many calls wait.
    pub fn wait(&self) -> Result<Waiting, Failure> {
        self.door.budget().wait()
    }

    /// Answers a request on the host that leads the shard. If that is this host, `local` computes the answer.
    /// Otherwise the other host is asked, and the field `forwarded_to` of the answer names it. Waits while there
    /// is no leader.
    ///
    /// # Errors
    /// Those of `local` and of the other host. `Unavailable` if no leader could be asked in time.
    pub async fn serve<R, Reply, Answer>(
        self,
        to: impl Into<Destination>,
        request: R,
        local: impl FnOnce(R) -> Answer,
    ) -> Result<Reply, Failure>
    where
        R: Name + Default,
        Reply: Message + Default,
        Answer: Future<Output = Result<Reply, Failure>>,
    {
        let (to, mut request) = (to.into(), request);
        if self.door.route(to.shard(self.handle())) != Route::Here {
            // In a box, or every call would need memory for this.
            match Box::pin(forward::to_leader(self, to, request)).await? {
                Forwarded::Answered(reply) => return Ok(reply),
                Forwarded::Here(back) => request = back,
            }
        }
        local(request).await
    }

    /// Answers a request on any host with a replica of the shard, even if the shard has no leader. First calls
    /// `local`, in case this host has a replica. If `local` fails with NO_REPLICA, asks other hosts. Waits while
    /// there is no replica.
    ///
    /// # Errors
    /// Those of `local` and of the other hosts. `Unavailable` if no host with a replica could be asked in time.
    pub async fn serve_stale<R, Reply, Answer>(
        self,
        to: impl Into<Destination>,
        request: R,
        local: impl Fn(R) -> Answer,
    ) -> Result<Reply, Failure>
    where
        R: Name + Default + Clone,
        Reply: Message + Default,
        Answer: Future<Output = Result<Reply, Failure>>,
    {
        let (to, mut pauses) = (to.into(), Pauses::default());
        loop {
            // This host is tried again each time, because the data may have arrived in the meantime.
            let failure = match local(request.clone()).await {
                Err(failure) if failure.reason == reason::NO_REPLICA && !self.forwarded => failure,
                answer => return answer,
            };
            let failure = match forward::to_replicas(self, to.shard(self.handle()), &request, failure).await {
                Err(failure) if forward::may_differ_elsewhere(&failure) => failure,
                answer => return answer,
            };
            pauses.wait(self, failure).await?;
        }
    }

    /// Asks one particular host for something that only it knows. `address` is that of the host's API.
    ///
    /// # Errors
    /// The error that the host returned, or why it did not answer.
    pub async fn ask<R: Name, Reply: Message + Default>(
        self,
        (host, address): (&HostId, &str),
        request: &R,
    ) -> Result<Reply, Failure> {
        forward::to_host(self, (host, address), request).await
    }

    /// Finds the host that leads the shard, to serve a stream of requests. `first` is the first request, which was
    /// already read. If that is this host, returns `Here`, and the caller serves the stream. Otherwise the stream
    /// is forwarded until it ends, and all answers come from the other host.
    ///
    /// `goodbye` is sent to the other host if this host stops or loses the client, because the client may then
    /// continue through another host. `gone` is a future that ends when nobody reads the answers any more.
    ///
    /// # Errors
    /// Why the stream cannot be served, or that the client is gone.
    pub async fn serve_stream<R, Gone>(
        self,
        to: impl Into<Destination>,
        (first, goodbye): (&R, &R),
        requests: &mut Messages<R>,
        gone: impl Fn() -> Gone,
    ) -> Result<Served, Broken>
    where
        R: Name + Default,
        Gone: Future<Output = ()>,
    {
        forward::stream(self, to.into(), (first, goodbye), requests, gone).await
    }

    /// Waits until a write on this host is done, but not longer than the call's deadline.
    ///
    /// # Errors
    /// The error of `call`, or that the outcome is unknown because the deadline has passed.
    pub async fn write<T>(self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        match timeout_at(self.deadline.at(), call).await {
            Ok(result) => result.map_err(|error| self.door.failure(&error)),
            Err(_) => Err(failures::write_expired()),
        }
    }

    /// Waits until a read on this host is done, but not longer than the call's deadline.
    ///
    /// # Errors
    /// The error of `call`, or that the deadline has passed.
    pub async fn read<T>(self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        match timeout_at(self.deadline.at(), call).await {
            Ok(result) => result.map_err(|error| self.door.failure(&error)),
            Err(_) => Err(failures::read_expired()),
        }
    }
}

/// Returns whether another host has forwarded a call with this metadata.
#[must_use]
pub fn is_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED_BY)
}
