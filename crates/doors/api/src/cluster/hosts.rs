//! Change the tags of a host, or the grace period for missing hosts.

use std::time::Duration;

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::{reason, v1};

use super::messages::host_id;
use super::shards::catch_up;
use crate::convert::duration;

pub(super) async fn tag(call: Call<'_>, request: v1::TagHostRequest) -> Result<v1::TagHostResponse, Failure> {
    let host = host_id(request.host, "host")?;
    catch_up(call).await?;
    call.write(call.handle().tag_host(&host, request.set, request.remove)).await?;
    let tags = call.handle().registry().host(&host).map(|host| host.tags.clone()).unwrap_or_default();
    Ok(v1::TagHostResponse { tags })
}

pub(super) async fn set_grace(
    call: Call<'_>,
    request: v1::SetGraceRequest,
) -> Result<v1::SetGraceResponse, Failure> {
    let missing = || Failure::invalid("grace", reason::FIELD_MISSING, "is not set; give a duration");
    let grace = duration(request.grace.ok_or_else(missing)?, "grace")?;
    catch_up(call).await?;
    call.write(call.handle().set_grace(Duration::from_millis(grace.0))).await?;
    Ok(v1::SetGraceResponse {})
}
