//! The gRPC services that every port has: health checks and reflection.

use std::time::Duration;

use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use z4_proto::status::FailureExt as _;
use z4_service::Service;

use crate::connections::Connections;
use crate::door::ApiConfig;
use crate::login::PathRequirement;
use crate::port::PortBuilder;

/// How often we check whether the host is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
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
    pub(crate) fn add(port: &mut PortBuilder) -> Self {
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
        Self { reporter, services }
    }

    /// Keeps the answers to health checks up to date until the host stops, and sends clients away if it is cut off.
    pub(crate) async fn run(self, service: Service, connections: Connections) {
        let handle = service.handle();
        self.set(false).await;
        let mut was = false;
        let mut was_cut_off = false;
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
            if is != was {
                self.set(is).await;
                was = is;
            }
            if stops {
                return;
            }
            drop(tokio::time::timeout(POLL_INTERVAL, service.stopping()).await);
        }
    }

    async fn set(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in &self.services {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
