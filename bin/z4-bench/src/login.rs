//! The user as which the load goes to secured servers: `z4-bench --secured`.
//!
//! The user may only push to the queues of the benchmarks and consume from them. An admin would look faster than real
//! workers are, because hosts do not check the queue of each task id for a user who may use every queue.
//!
//! # Not here
//! - Calls that prepare or check a benchmark. They are made with the cluster secret.

use anyhow::{Context as _, Result};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use z4_client::{Client, ClientTls, ClusterSecret};
use z4_proto::v1;

/// The pattern that all queues of the benchmarks match.
const QUEUES: &str = "z4-bench/*";

/// How a connection is secured. The default is not at all.
#[derive(Debug, Clone, Default)]
pub(crate) struct Login {
    /// The CA to trust.
    pub(crate) tls: Option<ClientTls>,
    /// Invariant: only set together with `tls`.
    authorization: Option<AsciiMetadataValue>,
}

impl Login {
    /// Creates the user in the cluster that has `secret`.
    ///
    /// # Errors
    /// If the cluster refuses that.
    pub(crate) async fn create(admin: &Client, secret: &ClusterSecret) -> Result<Self> {
        let queues = v1::Target { kind: Some(v1::target::Kind::Queues(QUEUES.into())), ..Default::default() };
        let roles = ["producer", "consumer"]
            .map(|role| v1::UserRole { role: role.into(), scope: vec![queues.clone()] });
        let user =
            v1::CreateUserRequest { name: "z4-bench".into(), roles: roles.into(), ..Default::default() };
        let token = admin.create_user(user).await.context("cannot create the user for the load")?.token;
        let mut authorization: AsciiMetadataValue = format!("Bearer {token}").parse()?;
        // As in the client library. HTTP/2 then sends the whole token with every call.
        authorization.set_sensitive(true);
        let tls = ClientTls { hashes: vec![secret.ca_hash()], ..ClientTls::default() };
        Ok(Self { tls: Some(tls), authorization: Some(authorization) })
    }

    /// Returns our client library with this login.
    ///
    /// # Errors
    /// If the address is not valid.
    pub(crate) fn client(&self, address: &str) -> Result<Client> {
        let mut builder = Client::builder([address]);
        if let Some((tls, authorization)) = self.tls.clone().zip(self.authorization.as_ref()) {
            builder = builder.tls(tls).token(authorization.to_str()?.trim_start_matches("Bearer "));
        }
        Ok(builder.build()?)
    }

    /// Returns what adds the token to each call.
    pub(crate) fn bearer(&self) -> Bearer {
        Bearer(self.authorization.clone())
    }
}

/// Adds the token to each call, if there is one.
#[derive(Debug, Clone)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}
