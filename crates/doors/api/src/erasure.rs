//! The methods of `z4.v1.Recovery` that erase tasks (ADR-0074).

use z4_proto::convert::queue_name;
use z4_proto::v1;
use z4_service::{CallContext, ErasureItem, ErasureResult};
use z4_tasks::command::ErasureTarget;
use z4_types::{Failure, reason};

pub(crate) async fn plan_erasure(
    call: CallContext<'_>,
    request: v1::PlanErasureRequest,
) -> Result<v1::PlanErasureResponse, Failure> {
    let v1::PlanErasureRequest { ids, filter, queue, page_token } = request;
    let plan = if ids.is_empty() {
        call.tasks().plan_erasure(&queue, &filter, &page_token).await?
    } else if filter.is_empty() && queue.is_empty() {
        call.tasks().plan_erasure_by_id(&crate::removals::ids(&ids)?, &page_token).await?
    } else {
        return Err(Failure::invalid(
            "ids",
            reason::FIELD_INVALID,
            "cannot be combined with `filter` or `queue`",
        ));
    };
    Ok(v1::PlanErasureResponse {
        items: plan.items.iter().map(item).collect(),
        next_page_token: plan.next_page_token,
    })
}

pub(crate) async fn erase_tasks(
    call: CallContext<'_>,
    request: v1::EraseTasksRequest,
) -> Result<v1::EraseTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let targets: Option<Vec<_>> = request.ids.iter().map(|id| ErasureTarget::parse(id)).collect();
    let targets = targets.ok_or_else(|| {
        Failure::invalid("ids", reason::FIELD_INVALID, "must be task ids, or ids from PlanErasure")
    })?;

    let ErasureResult { erased, next_page_token } =
        call.tasks().erase(&queue, &targets, &request.page_token).await?;
    Ok(v1::EraseTasksResponse { erased, next_page_token })
}

fn item(item: &ErasureItem) -> v1::ErasureItem {
    let state = match (item.state, item.target) {
        (Some(state), _) => state.name(),
        (None, ErasureTarget::Task(_)) => "gone",
        (None, _) => "pending",
    };
    v1::ErasureItem { id: item.target.to_string(), queue: item.queue.to_string(), state: state.to_owned() }
}
