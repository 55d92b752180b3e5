//! SQL statements over gRPC. For large results, use a MySQL driver and the SQL port instead.

use z4_proto::v1::sql_client::SqlClient;
use z4_proto::{MESSAGE_BYTES_MAX, v1};

use crate::call::Idempotency;
use crate::endpoints::RouteKey;
use crate::{Client, Error};

impl Client {
    /// Runs a read-only statement in MySQL's dialect. With `stale`, the host reads its own copies of the data and does
    /// not ask the leaders.
    ///
    /// # Errors
    /// `Invalid` if the statement is wrong or reaches a limit; `Unavailable` if a shard cannot be read.
    pub async fn sql(&self, statement: &str, stale: bool) -> Result<v1::QueryResponse, Error> {
        let request = v1::QueryRequest { statement: statement.into(), stale };
        let send = |c, r| async move {
            SqlClient::new(c).max_decoding_message_size(MESSAGE_BYTES_MAX).query(r).await
        };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }
}
