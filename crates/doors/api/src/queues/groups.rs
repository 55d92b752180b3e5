//! The groups of a queue: set the limits of one, get one, or list all.

use z4_proto::v1;
use z4_service::{CallContext, bad_token};
use z4_tasks::GroupCursor;
use z4_types::{Failure, hex, unhex};

use crate::convert::{group_name, page_size, pb_group, queue_name, set_group};

/// In a list of groups, the first byte of the page token if the last group on the page has tasks. The number of
/// the group follows.
const OPEN: u8 = 1;
/// In a list of groups, the first byte of the page token if the last group on the page has limits but no tasks.
/// Its name follows.
const SET: u8 = 2;

pub(super) async fn set(
    call: CallContext<'_>,
    request: v1::SetGroupRequest,
) -> Result<v1::SetGroupResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let set = set_group(queue, &request.group, request.settings, request.update_mask.as_ref())?;
    Ok(v1::SetGroupResponse {
        group: Some(pb_group(&call.queues().set_group(set).await?)),
        ..Default::default()
    })
}

pub(super) async fn get(
    call: CallContext<'_>,
    request: v1::GetGroupRequest,
) -> Result<v1::GetGroupResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let group = call.queues().group(&queue, group_name(&queue, &request.group)?).await?;
    Ok(v1::GetGroupResponse { group: Some(pb_group(&group)), ..Default::default() })
}

pub(super) async fn list(
    call: CallContext<'_>,
    request: v1::ListGroupsRequest,
) -> Result<v1::ListGroupsResponse, Failure> {
    let (queue, after) = (queue_name(&request.queue, "queue")?, cursor(&request.page_token)?);
    let page = call.queues().groups(&queue, after, page_size(request.page_size) as usize).await?;
    Ok(v1::ListGroupsResponse {
        groups: page.groups.iter().map(pb_group).collect(),
        next_page_token: page.next.map(|next| token(&next)).unwrap_or_default(),
        ..Default::default()
    })
}

fn token(cursor: &GroupCursor) -> String {
    let mut bytes = Vec::new();
    match cursor {
        GroupCursor::Number(number) => {
            bytes.push(OPEN);
            bytes.extend(number.to_le_bytes());
        }
        GroupCursor::Name(name) => {
            bytes.push(SET);
            bytes.extend(name.as_bytes());
        }
    }
    hex(&bytes)
}

fn cursor(token: &str) -> Result<Option<GroupCursor>, Failure> {
    if token.is_empty() {
        return Ok(None);
    }
    let bytes = unhex(token).ok_or_else(bad_token)?;
    let cursor = match bytes.split_first() {
        Some((&OPEN, rest)) => rest.try_into().ok().map(|rest| GroupCursor::Number(u32::from_le_bytes(rest))),
        Some((&SET, rest)) => String::from_utf8(rest.to_vec()).ok().map(GroupCursor::Name),
        _ => None,
    };
    cursor.map(Some).ok_or_else(bad_token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_token_can_be_written_as_text_and_read_back() {
        for at in [GroupCursor::Number(7), GroupCursor::Name("acme".into())] {
            assert_eq!(cursor(&token(&at)), Ok(Some(at)));
        }
        assert_eq!(cursor(""), Ok(None));
        for wrong in ["0", "03", "zz", "01aa", "02ff"] {
            assert_eq!(cursor(wrong), Err(bad_token()), "{wrong}");
        }
    }
}
