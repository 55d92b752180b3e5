//! A fuzzer that searches for the most expensive single request to each door (ADR-0048).
//!
//! It fills a host with tasks and keys, and sends each template of `costs/requests.txt` once. Then it changes requests
//! at random, and keeps those that cost more. The host itself measures for how much CPU time all its shards had to
//! wait. Only the long form judges times. Both forms check that the host survives, and that each template is valid.
//!
//! # Caveats
//! - All requests are HTTP. gRPC and MySQL's protocol lead to the same calls, but streams are not tried.
//! - There is a single host. A follower applies the same entries, and does nothing else for a request.

mod grammar;
mod meter;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use z4_env::{Rng as _, SeededRng};
use z4_testkit::{Servers, http, say};

use grammar::Grammar;
use meter::{Cost, Reading};

/// The doors, as the rules with their templates are named.
const DOORS: [&str; 4] = ["tasks", "etcd", "sql", "web"];
/// A tenth of the election timeout, seconds.
const HELD_MAX: f64 = 0.1;
/// How many changed requests the short form tries.
const SHORT_ATTEMPTS: usize = 40;
/// The status of a request that is valid, but too expensive at the moment.
const TOO_MANY_REQUESTS: u16 = 429;
/// No template has more choices.
const CHOICES: usize = 16;
/// How long the search waits for an answer. Reading all keys in parts takes minutes.
const TIMEOUT: Duration = Duration::from_secs(3);
/// When the caller of a read goes away, and for how long we then watch the host.
const LEAVES_AFTER: Duration = Duration::from_millis(100);
const WATCHED: Duration = Duration::from_secs(1);
/// How much CPU time the host may use meanwhile, seconds.
const LEFT_OVER_MAX: f64 = 0.2;

/// A request, and what it has cost.
#[derive(Clone)]
struct Attempt {
    door: &'static str,
    template: String,
    choices: [usize; CHOICES],
    /// The beginning of the request.
    shown: String,
    cost: Cost,
}

struct Fuzzer {
    servers: Servers,
    grammar: Grammar,
    attempts: Vec<Attempt>,
}

/// Runs the test.
pub(super) async fn run(programs: &Path, is_long: bool, minutes: u64, seed: Option<u64>) -> Result<()> {
    let seed = seed.unwrap_or(u128::from_le_bytes(z4_env::entropy()?) as u64);
    let mut servers = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    // One of the last requests compacts the keys. During a long search, the host would do that by itself.
    servers[0].set("Z4_KV_HISTORY_SECONDS", "0");
    servers.start().await?;
    let mut fuzzer = Fuzzer { servers, grammar: Grammar::new(is_long), attempts: Vec::new() };

    fuzzer.fill().await?;
    let held = Reading::of(&fuzzer.servers[0]).await?.held_max();
    say!("the host is filled, which has held all shards for up to {:.0} ms; the seed is {seed}", held * 1e3);
    if is_long {
        fuzzer.leave_reads().await?;
    }

    fuzzer.try_each("").await?;
    let until = Instant::now() + Duration::from_secs(60 * minutes);
    fuzzer
        .search(seed, |attempts| if is_long { Instant::now() < until } else { attempts < SHORT_ATTEMPTS })
        .await?;
    fuzzer.try_each("last-").await?;
    fuzzer.report();

    let held = Reading::of(&fuzzer.servers[0]).await?.held_max();
    say!("{} requests; the shards' thread was held for at most {:.0} ms", fuzzer.attempts.len(), held * 1e3);
    ensure!(!is_long || held <= HELD_MAX, "that is more than a tenth of the election timeout");
    fuzzer.servers.check()
}

impl Attempt {
    /// Long turns count too, because what is expensive beside the driver is likely to be so on its thread.
    fn score(&self) -> f64 {
        self.cost.held + self.cost.own_shard / 100.0
    }
}

impl Fuzzer {
    /// Sends the requests of the rule `fill`. The ids and leases in their answers become rules.
    async fn fill(&mut self) -> Result<()> {
        for line in self.grammar.alternatives("fill").to_vec() {
            let (times, rest) = line.split_once(' ').context("a line begins with a count")?;
            let (rule, template) = rest.split_once(' ').context("then comes the name of a rule")?;
            for _ in 0..self.grammar.expand(times, &[]).parse()? {
                let request = self.grammar.expand(template, &[]);
                let (status, answer) = self.send(&request).await?;
                ensure!(status == 200 && !answer.contains("\"failure\""), "{template}: {answer:.500}");

                let answer: Value = serde_json::from_str(&answer)?;
                for id in answer["ids"].as_array().into_iter().flatten() {
                    self.grammar.add(rule, id.as_str().context("an id is a text")?);
                }
                for task in answer["tasks"].as_array().into_iter().flatten() {
                    self.grammar.add(rule, &format!(r#""id":{},"token":{}"#, task["id"], task["token"]));
                }
            }
        }
        Ok(())
    }

    /// Begins reads that would take long, goes away, and checks that they stop.
    async fn leave_reads(&mut self) -> Result<()> {
        for template in self.grammar.alternatives("left").to_vec() {
            let request = self.grammar.expand(&template, &[]);
            let answer = timeout(LEAVES_AFTER, self.send(&request)).await;
            ensure!(answer.is_err(), "{template} has ended before its caller has gone");

            // We measure over a span of time, because no event shows that a read does not go on.
            let before = meter::readers(&self.servers[0])?;
            sleep(WATCHED).await;
            let after = meter::readers(&self.servers[0])?;
            let used: f64 =
                after.iter().map(|(thread, time)| time - before.get(thread).unwrap_or(&0.0)).sum();
            say!("{:.0} ms of CPU time after the caller has gone: {template}", used * 1e3);
            ensure!(used <= LEFT_OVER_MAX, "the read has not stopped");
        }
        Ok(())
    }

    /// Sends each template with the first alternative of each rule. A template that is refused would test nothing.
    async fn try_each(&mut self, prefix: &str) -> Result<()> {
        let mut refused = String::new();
        for door in DOORS {
            for template in self.grammar.alternatives(&format!("{prefix}{door}")).to_vec() {
                if let Some((status @ 400.., answer)) = self.measure(door, &template, [0; CHOICES]).await?
                    && status != TOO_MANY_REQUESTS
                {
                    refused += &format!("\n{template}: {answer:.300}");
                }
            }
        }
        ensure!(refused.is_empty(), "templates were refused:{refused}");
        Ok(())
    }

    /// Keeps the most expensive request of each template, and prefers to change the expensive ones.
    async fn search(&mut self, seed: u64, goes_on: impl Fn(usize) -> bool) -> Result<()> {
        let mut rng = SeededRng::new(seed);
        let mut best = self.attempts.clone();
        for _ in (0..).take_while(|attempts| goes_on(*attempts)) {
            let [one, other] = [(); 2].map(|()| rng.below(best.len() as u64) as usize);
            let at = if best[one].score() >= best[other].score() { one } else { other };
            let choices =
                best[at].choices.map(|old| if rng.chance(1, 2) { rng.next_u64() as usize } else { old });

            self.measure(best[at].door, &best[at].template, choices).await?;
            if let Some(better) = self.attempts.last().filter(|new| new.score() >= best[at].score()) {
                best[at] = better.clone();
            }
        }
        Ok(())
    }

    /// Adds an attempt. Returns the status and the body of its answer, unless that took too long.
    async fn measure(
        &mut self,
        door: &'static str,
        template: &str,
        choices: [usize; CHOICES],
    ) -> Result<Option<(u16, String)>> {
        let request = self.grammar.expand(template, &choices);
        let before = Reading::of(&self.servers[0]).await?;
        // A host may close the connection of a request that is too large.
        let answer = timeout(TIMEOUT, self.send(&request)).await.ok().and_then(Result::ok);

        // A command goes on without its caller. These reads wait for it, in whichever shard it is.
        for read in self.grammar.alternatives("barrier") {
            let is_answered = async || self.send(read).await.map(|(status, _)| status == 200);
            z4_testkit::Poller::at_most(z4_testkit::TIMEOUT).until("all shards answer", is_answered).await?;
        }
        let cost = Reading::of(&self.servers[0]).await?.since(&before);

        let shown = format!("{request:.170} ({} bytes)", request.len());
        self.attempts.push(Attempt { door, template: template.into(), choices, shown, cost });
        Ok(answer)
    }

    /// Sends `GET /page` or `POST /page` to the dashboard, or `/method body` to the service port.
    async fn send(&self, request: &str) -> Result<(u16, String)> {
        let server = &self.servers[0];
        match request.split_once(' ').context("a request has two parts")? {
            (method @ ("GET" | "POST"), page) => {
                let page = page.replace('%', "%25").replace(' ', "%20").replace('>', "%3E");
                http(&server.metrics.address(), &format!("{method} {page}"), &[], "").await
            }
            (path, body) => {
                http(
                    &server.service.address(),
                    &format!("POST {path}"),
                    &["Content-Type: application/json"],
                    body,
                )
                .await
            }
        }
    }

    fn report(&self) {
        let held: fn(&Cost) -> f64 = |cost| cost.held;
        for (title, time) in
            [("all shards have waited at most", held), ("its own shard has worked", |cost| cost.own_shard)]
        {
            say!("the worst requests, by the CPU time that {title}:");
            let mut attempts: Vec<&Attempt> = self.attempts.iter().collect();
            attempts.sort_by(|a, b| time(&b.cost).total_cmp(&time(&a.cost)));

            let mut shown = BTreeMap::<_, Vec<_>>::new();
            for Attempt { door, template, shown: request, cost, .. } in attempts {
                let templates = shown.entry(door).or_default();
                if templates.len() < 3 && !templates.contains(&template) {
                    templates.push(template);
                    say!("  {door:<5} {:>6.0} ms  {request}", time(cost) * 1e3);
                }
            }
        }
    }
}
