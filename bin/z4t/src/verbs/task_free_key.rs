//! `task free-key`: frees a key before its window ends.

use serde_json::json;

use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(super) async fn run(z4: &Session, queue: &str, key: &str) -> Result<(), Failure> {
    z4.client.free_key(queue, key).await?;
    if z4.is_json() {
        return output::json(&json!({ "queue": queue, "key": key }));
    }
    output::line(format_args!("the key {key} is free again"))
}
