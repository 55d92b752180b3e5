//! Pushes with our Rust client, or with the crate `redis`. `compare.py` has the arguments.

use std::time::{Duration, Instant};

use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;
use z4_client::{Client, NewTask};

/// A client that all callers share. That of Redis pipelines their commands on one connection.
#[derive(Clone)]
enum SharedClient {
    Z4(Client),
    Redis(MultiplexedConnection),
}

impl SharedClient {
    async fn connect(server: &str, address: &str) -> Self {
        if server == "z4" {
            return Self::Z4(Client::connect([address]).expect("the address is valid"));
        }
        let client = redis::Client::open(format!("redis://{address}")).expect("the address is valid");
        Self::Redis(client.get_multiplexed_async_connection().await.expect("Redis runs"))
    }

    async fn push(&mut self, payload: &'static [u8]) {
        match self {
            Self::Z4(client) => {
                client.create("bench", NewTask::new(payload)).await.expect("z4 runs");
            }
            Self::Redis(connection) => {
                redis::cmd("LPUSH")
                    .arg("bench")
                    .arg(payload)
                    .exec_async(connection)
                    .await
                    .expect("Redis runs");
            }
        }
    }

    /// Returns the pushes per second.
    async fn measure(&self, callers: usize, payload: &'static [u8], milliseconds: usize) -> f64 {
        let began = Instant::now();
        let mut running = JoinSet::new();
        for _ in 0..callers {
            let mut client = self.clone();
            running.spawn(async move {
                let mut count = 0.0;
                while began.elapsed() < Duration::from_millis(milliseconds as u64) {
                    client.push(payload).await;
                    count += 1.0;
                }
                count
            });
        }
        running.join_all().await.iter().sum::<f64>() / began.elapsed().as_secs_f64()
    }
}

#[tokio::main]
async fn main() {
    let arguments = Vec::from_iter(std::env::args());
    let number = |index: usize| arguments[index].parse::<usize>().expect("a number");
    let payload: &[u8] = vec![b'x'; number(4)].leak();

    let mut client = SharedClient::connect(&arguments[1], &format!("127.0.0.1:{}", number(2))).await;
    client.push(payload).await;
    client.measure(number(3), payload, number(5)).await;
    println!("{}", client.measure(number(3), payload, number(6)).await);
}
