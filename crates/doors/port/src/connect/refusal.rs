//! Errors as the Connect protocol sends them: an HTTP status, and JSON with a code, a message and details.
//!
//! The details are protobuf in base64, which nobody can read without a library. So we repeat what they say as plain
//! fields: `reason`, `field` and `metadata`. Clients of Connect ignore those.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost::Message as _;
use serde::Serialize;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use tonic::codegen::http::{Response, StatusCode};
use tonic::{Code, Status};
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_types::{ErrorKind, Failure};

use crate::call_counts;
use crate::plain_http::{status_of, tell_retry};

/// Why a call has failed.
#[derive(Debug)]
pub(super) struct Refusal {
    status: Status,
    /// Usually follows from the code. But HTTP has its own statuses for a wrong path, method or content type.
    http: StatusCode,
    /// A header that says what would be accepted.
    header: Option<(&'static str, &'static str)>,
}

#[derive(Serialize)]
struct Text {
    code: String,
    message: String,
    reason: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    field: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    details: Vec<Detail>,
}

#[derive(Serialize)]
struct Detail {
    r#type: String,
    value: String,
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let header = (status.code() == Code::Unauthenticated).then_some(("www-authenticate", "Bearer"));
        Self { http: status_of(status.code()), status, header }
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        failure.to_status().into()
    }
}

impl Refusal {
    /// Refuses a path.
    pub(super) fn no_method(what: String) -> Self {
        Self {
            http: StatusCode::NOT_FOUND,
            ..Failure::new(ErrorKind::Unsupported, reason::UNSUPPORTED, what).into()
        }
    }

    /// Refuses the HTTP method or the form of the body. `header` has those that are accepted.
    pub(super) fn unsupported(http: StatusCode, header: (&'static str, &'static str), what: String) -> Self {
        Self { http, header: Some(header), ..Self::no_method(what) }
    }

    pub(super) fn code(&self) -> Code {
        self.status.code()
    }

    /// Returns the answer for the client.
    pub(super) fn answer(self, with_details: bool) -> Response<Bytes> {
        let failure = Failure::from_status(&self.status).to_pb();
        let encoded = if with_details { self.status.details() } else { &[] };
        let details =
            tonic_types::Status::decode(encoded).unwrap_or_default().details.into_iter().map(|any| Detail {
                r#type: any.type_url.rsplit('/').next().unwrap_or_default().to_owned(),
                value: STANDARD_NO_PAD.encode(any.value),
            });
        let text = Text {
            code: match self.code() {
                Code::Cancelled => "canceled".to_owned(),
                code => call_counts::name(code).to_ascii_lowercase(),
            },
            message: failure.message,
            reason: failure.reason,
            field: failure.field,
            metadata: failure.metadata,
            details: details.collect(),
        };
        let mut body = serde_json::to_vec(&text).expect("it has only texts");
        body.push(b'\n');
        let mut answer = Response::new(body.into());
        *answer.status_mut() = self.http;
        let headers = answer.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.extend(
            self.header.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))),
        );
        tell_retry(&self.status, headers);
        answer
    }
}
