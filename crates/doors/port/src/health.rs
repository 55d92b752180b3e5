//! The gRPC services that every port has: health checks and reflection.

use std::time::Duration;

use tokio::time::Instant;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use z4_host::FOR_CLIENTS;
use z4_proto::status::FailureExt as _;
use z4_service::Service;

use crate::connections::Connections;
use crate::door::ApiConfig;
use crate::login::PathRequirement;
use crate::port::PortBuilder;

/// How often we check whether the host is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a host that is behind a proxy sends its clients away while it is not ready. Once is not enough, because
/// the proxy sends some of them back until it has noticed.
const DISMISSAL_INTERVAL: Duration = Duration::from_secs(1);
/// The largest request for health checks or reflection, bytes. Such requests are short.
const REQUEST_BYTES_MAX: usize = 64 << 10;

const DESCRIPTORS: [&[u8]; 3] = [
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
];

/// The health service, which tells clients whether the host can serve them.
pub(crate) struct Health {
    reporter: HealthReporter,
    /// The services that are reported. The empty name stands for the whole host.
    services: Vec<&'static str>,
}

impl Health {
    /// Adds health checks and reflection to a port that has all its other services.
    pub(crate) async fn add(port: &mut PortBuilder) -> Self {
        let services = std::iter::once("").chain(port.names()).collect();
        for descriptors in DESCRIPTORS {
            port.open(ApiConfig {
                descriptors,
                creates: &[],
                acks: &[],
                long_polls: &[],
                waits: &[],
                status: |failure| failure.to_status(),
            });
        }
        let described = || {
            let builder = tonic_reflection::server::Builder::configure().include_reflection_service(false);
            port.descriptors().fold(builder, |builder, set| builder.register_encoded_file_descriptor_set(set))
        };
        let v1 = described().build_v1().expect("the descriptors were made by a compiler");
        let v1alpha = described().build_v1alpha().expect("the descriptors were made by a compiler");
        port.add(v1.max_decoding_message_size(REQUEST_BYTES_MAX));
        port.add(v1alpha.max_decoding_message_size(REQUEST_BYTES_MAX));
        let (reporter, health) = tonic_health::server::health_reporter();
        port.add(health.max_decoding_message_size(REQUEST_BYTES_MAX));
        port.exempt(
            PathRequirement::Nothing,
            ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"],
        );

        // The first call can arrive before `run` starts, and a new reporter claims that the host is serving.
        let health = Self { reporter, services };
        health.set(false).await;
        health
    }

    /// Keeps the answers to health checks up to date until the host stops, and sends clients away if it is cut off.
    pub(crate) async fn run(mut self, service: Service, connections: Connections) {
        let handle = service.handle();
        let mut was = false;
        let mut was_cut_off = false;
        let mut last_dismissal = Instant::now();
        loop {
            // One lost packet blocks all that follows on its connection, also our advice to leave. A reset gets
            // through.
            let is_cut_off = handle.is_cut_off();
            if is_cut_off && !was_cut_off {
                connections.reset_all();
            }
            was_cut_off = is_cut_off;

            let stops = service.is_stopping();
            let is = !stops && handle.is_ready();
            if is {
                last_dismissal = Instant::now();
            } else if last_dismissal.elapsed() >= DISMISSAL_INTERVAL && is_behind_proxy(&service) {
                connections.dismiss_all();
                last_dismissal = Instant::now();
            }
            if is != was {
                self.set(is).await;
                was = is;
            }
            if stops {
                return self.end_watches().await;
            }
            drop(tokio::time::timeout(POLL_INTERVAL, service.stopping()).await);
        }
    }

    /// Ends the open `Watch` streams after their last status. They would otherwise delay the shutdown.
    async fn end_watches(&mut self) {
        for service in &self.services {
            self.reporter.clear_service_status(service).await;
            self.reporter.set_service_status(service, ServingStatus::NotServing).await;
        }
    }

    async fn set(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in &self.services {
            self.reporter.set_service_status(service, status).await;
        }
    }
}

/// Returns whether this host shares its advertised address with another one. Its clients then reach another host only
/// if they open a new connection.
fn is_behind_proxy(service: &Service) -> bool {
    let registry = service.handle().registry();
    let own = registry.host(&service.handle().identity().host).and_then(|own| own.door(FOR_CLIENTS));
    own.is_some() && registry.hosts.iter().filter(|host| host.door(FOR_CLIENTS) == own).count() > 1
}

#[cfg(test)]
mod tests {
    use tonic::Request;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_check_response::ServingStatus;
    use tonic_health::pb::health_server::Health as _;
    use tonic_health::server::HealthService;
    use z4_testkit_hosts::{DoorContext, TestHosts};

    use super::{Health, PortBuilder};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_host_is_not_serving_until_its_readiness_has_been_checked() {
        let mut host = TestHosts::with_doors(1, |DoorContext { service, .. }| service).remove(0);
        host.start_alone();

        let health = Health::add(&mut PortBuilder::new(host.doors().clone())).await;

        let service = HealthService::from_health_reporter(health.reporter);
        let answer = service.check(Request::new(HealthCheckRequest::default())).await;
        assert_eq!(answer.expect("is known").into_inner().status(), ServingStatus::NotServing);
        host.stop();
    }
}
