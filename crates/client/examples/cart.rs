//! A shop that reminds customers of their carts, unless they pay first. Start `z4 dev`, and then:
//! ```sh
//! alias cart='cargo run -q -p z4-client --example cart'
//! cart work &
//! cart add ann
//! cart add ben
//! cart pay ben            # ben gets a receipt
//! z4t clock advance 3d    # only ann gets a reminder
//! ```
#![allow(clippy::print_stdout, reason = "printing stands for sending mail")]

use std::time::Duration;

use z4_client::{Client, HandlerError, KeyPolicy, NewTask, Task};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const QUEUE: &str = "cart/mail";
const REMIND_AFTER: Duration = Duration::from_secs(3 * 24 * 3_600);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    run(&Client::connect(["localhost:6355"])?, &arguments.join(" ")).await
}

pub(crate) async fn run(client: &Client, command: &str) -> Outcome {
    match command.split_once(' ').unwrap_or((command, "")) {
        ("add", customer) => {
            // A customer has one reminder, and each further item postpones it.
            let reminder = NewTask::new(format!("to {customer}: your cart is waiting")).delay(REMIND_AFTER);
            client.create(QUEUE, reminder.key(customer, KeyPolicy::Debounce)).await?;
        }
        ("pay", customer) => {
            client.cancel_by_key(QUEUE, &[customer.to_owned()]).await?;
            client.create(QUEUE, NewTask::new(format!("to {customer}: here is your receipt"))).await?;
        }
        ("work", "") => {
            let _worker = client.consumer(QUEUE).run(send)?;
            std::future::pending::<()>().await;
        }
        _ => return Err("usage: cart add CUSTOMER | pay CUSTOMER | work".into()),
    }
    Ok(())
}

/// If this returns an error, the task is tried again.
async fn send(task: Task) -> Result<(), HandlerError> {
    println!("{}", String::from_utf8_lossy(&task.payload));
    Ok(())
}
