//! `clock advance`: lets time pass on `z4 dev`.

use std::time::Duration;

use serde_json::json;

use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::time::format_time;

pub(super) async fn advance(z4: &Session, by: Duration) -> Result<(), Failure> {
    let time = format_time(z4.client.advance_clock(by).await?);
    if z4.is_json() {
        return output::json(&json!({ "time": time }));
    }
    output::line(format_args!("the server's clock now shows {time}"))
}
