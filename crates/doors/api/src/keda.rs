//! KEDA's external scaler: tells Kubernetes how many workers a queue needs.
//!
//! A scaler that counts only the backlog starts workers when tasks are late already, and stops those that are still
//! busy. We know what comes due. So the metric is the tasks that are running, due, or due *soon*, including those that
//! schedules will create.

use std::collections::BTreeMap;

use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use z4_port::ApiContext;
use z4_proto::convert::queue_name;
use z4_proto::keda::external_scaler_server::ExternalScaler;
use z4_proto::keda::{self, IsActiveResponse, ScaledObjectRef};
use z4_proto::status::FailureExt as _;
use z4_service::{CallContext, ForecastHorizon};
use z4_types::{DurationMs, ErrorKind, Failure, QueueName, reason};

/// How often a stream says whether there is work.
const STREAM_EVERY: std::time::Duration = std::time::Duration::from_secs(1);
/// Forecasts count in steps of this many seconds.
const STEP_SECONDS: u32 = 10;

pub(crate) struct Scaler(pub(crate) ApiContext);

/// The metadata of a trigger.
struct Trigger {
    queue: QueueName,
    tasks_per_worker: u32,
    look_ahead_seconds: u32,
}

z4_port::methods! {
    impl ExternalScaler for Scaler, in keda {
        is_active(ScaledObjectRef) -> IsActiveResponse = is_active;
        get_metric_spec(ScaledObjectRef) -> GetMetricSpecResponse = metric_spec;
        get_metrics(GetMetricsRequest) -> GetMetricsResponse = metrics;
    }

    type StreamIsActiveStream = ReceiverStream<Result<IsActiveResponse, Status>>;

    async fn stream_is_active(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let (session, object) = (self.0.session(&request), request.into_inner());
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            loop {
                let answer = is_active(session.call(), object.clone()).await.map_err(|why| why.to_status());
                // An error ends the stream.
                let has_failed = answer.is_err();
                let has_ended = sender.send(answer).await.is_err() || has_failed;
                if has_ended || tokio::time::timeout(STREAM_EVERY, session.service().stopping()).await.is_ok() {
                    return;
                }
            }
        });
        Ok(Response::new(receiver.into()))
    }
}

async fn is_active(call: CallContext<'_>, object: ScaledObjectRef) -> Result<IsActiveResponse, Failure> {
    Ok(IsActiveResponse { result: Trigger::read(&object.scaler_metadata)?.tasks(call).await? > 0 })
}

async fn metric_spec(
    _: CallContext<'_>,
    object: ScaledObjectRef,
) -> Result<keda::GetMetricSpecResponse, Failure> {
    let size = Trigger::read(&object.scaler_metadata)?.tasks_per_worker;
    let spec = keda::MetricSpec {
        metric_name: "z4-tasks".into(),
        target_size: size.into(),
        target_size_float: size.into(),
    };
    Ok(keda::GetMetricSpecResponse { metric_specs: vec![spec] })
}

async fn metrics(
    call: CallContext<'_>,
    request: keda::GetMetricsRequest,
) -> Result<keda::GetMetricsResponse, Failure> {
    let tasks =
        Trigger::read(&request.scaled_object_ref.unwrap_or_default().scaler_metadata)?.tasks(call).await?;
    let value = keda::MetricValue {
        metric_name: request.metric_name,
        metric_value: tasks.cast_signed(),
        metric_value_float: tasks as f64,
    };
    Ok(keda::GetMetricsResponse { metric_values: vec![value] })
}

impl Trigger {
    fn read(metadata: &BTreeMap<String, String>) -> Result<Self, Failure> {
        // KEDA has keys of its own, so only those that resemble ours are refused.
        for (key, known) in
            metadata.keys().flat_map(|key| ["tasksPerWorker", "lookAheadSeconds"].map(|known| (key, known)))
        {
            if (1..=3).contains(&z4_types::edit_distance(key, known)) {
                return Err(Failure::invalid(
                    key,
                    reason::FIELD_INVALID,
                    format!("is unknown; did you mean {known}?"),
                ));
            }
        }
        if metadata.get("queue").is_some_and(|queue| queue.contains('*')) {
            return Err(Failure::invalid(
                "queue",
                reason::FIELD_INVALID,
                "cannot be a pattern; add a trigger for each queue",
            ));
        }
        let number = |name, default, least, most| {
            let number = metadata.get(name).map_or(Some(default), |text| text.parse().ok());
            number.filter(|number| (least..=most).contains(number)).ok_or_else(|| {
                Failure::invalid(
                    name,
                    reason::FIELD_INVALID,
                    format!("must be a number from {least} to {most}"),
                )
            })
        };
        Ok(Self {
            queue: queue_name(metadata.get("queue").map_or("", String::as_str), "queue")?,
            tasks_per_worker: number("tasksPerWorker", 10, 1, 1_000_000)?,
            look_ahead_seconds: number("lookAheadSeconds", 60, 0, 86_400)?,
        })
    }

    async fn tasks(&self, call: CallContext<'_>) -> Result<u64, Failure> {
        let counts = match call.queues().counts(&self.queue).await {
            // Workers are often deployed before the first task.
            Err(failure) if failure.kind == ErrorKind::NotFound => return Ok(0),
            counts => counts?,
        };
        if call.queues().setup(&self.queue).await?.config.paused.is_some() {
            return Ok(counts.stats.leased);
        }
        // The first step has begun already, so we need one more.
        let seconds = self.look_ahead_seconds.next_multiple_of(STEP_SECONDS) + STEP_SECONDS;
        let forecast = call
            .queues()
            .forecast(
                self.queue.clone(),
                ForecastHorizon { from: None, period: DurationMs(u64::from(seconds) * 1_000), periods: 1 },
            )
            .await?;
        Ok(counts.stats.leased
            + forecast.due
            + forecast.periods.iter().map(|period| period.tasks + period.from_schedules).sum::<u64>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_that_would_never_start_workers_is_refused() {
        let is_read = |key: &str, value: &str| {
            Trigger::read(&[("queue".into(), "mail".into()), (key.into(), value.into())].into()).is_ok()
        };
        assert!(is_read("scalerAddress", "z4:6355") && is_read("lookAheadSeconds", "5"));
        assert!(
            !is_read("queue", "mail/*")
                && !is_read("lookaheadSeconds", "5")
                && !is_read("tasksPerWorker", "0")
        );
    }
}
