//! `SearchTasks`: the tasks of all queues that match a filter.

use z4_proto::v1;
use z4_service::CallContext;
use z4_types::Failure;

use crate::convert::page_size;
use crate::messages;

pub(super) async fn tasks(
    call: CallContext<'_>,
    request: v1::SearchTasksRequest,
) -> Result<v1::SearchTasksResponse, Failure> {
    let page =
        call.tasks().search(&request.filter, page_size(request.page_size), &request.page_token).await?;
    Ok(v1::SearchTasksResponse {
        tasks: page.tasks.into_iter().map(|(task, now)| messages::task(call, task, now)).collect(),
        next_page_token: page.next_page_token,
    })
}
