//! Settle leases. Each one succeeds or fails alone.

use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::Settlement;
use z4_types::TaskId;
use z4_types::limits::{BATCH_BYTES_MAX, SETTLE_BATCH_MAX};

use super::split::{Item, Split, check_count, each, failures};
use crate::convert::{pb_settlement, settlement};

/// Settles the valid items of a batch. Returns the errors, each with the position of its item in the batch.
///
/// # Errors
/// If the whole batch failed.
pub(super) async fn settle(
    call: Call<'_>,
    request: v1::SettleRequest,
) -> Result<v1::SettleResponse, Failure> {
    check_count("settlements", request.settlements.len(), SETTLE_BATCH_MAX)?;
    check_results(&request.settlements)?;
    let Split { errors, forwarded_to } = each(call, request.settlements.into_iter().map(settlement)).await?;
    Ok(v1::SettleResponse { errors, forwarded_to })
}

/// Settles leases whose tasks were never sent. It does not matter if some of them have ended already.
pub(crate) async fn give_back(call: Call<'_>, words: Vec<Settlement>) -> Result<(), Failure> {
    each(call, words.into_iter().map(Ok)).await.map(drop)
}

/// Returns an error if the results in a batch are together too large for one entry of the log.
fn check_results(words: &[v1::Settlement]) -> Result<(), Failure> {
    let result = |word: &v1::Settlement| match &word.verdict {
        Some(v1::settlement::Verdict::Ack(ack)) => ack.result.len(),
        _ => 0,
    };
    let bytes = words.iter().map(result).sum::<usize>();
    if bytes > BATCH_BYTES_MAX {
        let what = format_args!(
            "the results have {bytes} bytes together; the limit for a batch is {BATCH_BYTES_MAX}, so split it"
        );
        return Err(Failure::invalid("settlements", reason::BATCH_TOO_LARGE, what));
    }
    Ok(())
}

impl Item for Settlement {
    type Request = v1::SettleRequest;
    type Reply = v1::SettleResponse;

    fn task(&self) -> TaskId {
        self.id
    }

    fn request(items: Vec<Self>) -> Self::Request {
        v1::SettleRequest { settlements: items.into_iter().map(pb_settlement).collect() }
    }

    fn items(request: Self::Request) -> Result<Vec<Self>, Failure> {
        request.settlements.into_iter().map(settlement).collect()
    }

    async fn here(call: Call<'_>, items: Vec<Self>) -> Result<Vec<v1::ItemError>, Failure> {
        Ok(failures(call.write(call.handle().settle(items)).await?))
    }

    fn split(reply: v1::SettleResponse) -> Split {
        Split { errors: reply.errors, forwarded_to: reply.forwarded_to }
    }

    fn reply(errors: Vec<v1::ItemError>) -> v1::SettleResponse {
        v1::SettleResponse { errors, forwarded_to: String::new() }
    }
}
