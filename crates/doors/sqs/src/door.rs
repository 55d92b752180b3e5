//! Takes a request from the port, finds out who has sent it, and runs its action.
//!
//! A signature covers the body, so the body must be read before the caller is known. The key's id and the time are
//! checked first. Without the id of a real key, nobody can make a secured host read anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Response, Uri};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use z4_port::{JsonConversionPool, PortBuilder, SignedApi, SignedRequest};
use z4_service::{Deadline, PoolClaim, PoolKind, Service, Session};
use z4_types::{ErrorKind, Failure, reason};

use crate::actions::Action;
use crate::context::Context;
use crate::error::{Error, ErrorShape};
use crate::input::Input;
use crate::names;
use crate::queue::{CACHED_MAX, Cache};
use crate::signature::Signature;
use crate::unverified::UnverifiedUploads;
use crate::wire::{Protocol, header};

const DEFAULT_REGION: &str = "us-east-1";

struct Door {
    service: Service,
    cache: Cache,
    lanes: JsonConversionPool,
    unverified: UnverifiedUploads,
    /// The ids of requests count up from this random number.
    first_id: u128,
    requests: AtomicU64,
}

/// Adds the API of SQS to a port.
///
/// # Panics
/// Panics if the system has no random numbers.
pub fn open(port: &mut PortBuilder, service: &Service) {
    let random =
        ring::rand::generate(&ring::rand::SystemRandom::new()).expect("the system has random numbers");
    port.offer_signed(Box::new(Door {
        service: service.clone(),
        cache: Cache::new(CACHED_MAX),
        lanes: JsonConversionPool(service.pool(PoolKind::Conversions).clone()),
        unverified: UnverifiedUploads::new(),
        first_id: u128::from_le_bytes(random.expose()),
        requests: AtomicU64::new(0),
    }));
}

impl SignedApi for Door {
    fn claims(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
        let is_from_sdk = headers.contains_key("x-amz-target")
            || header(headers, "authorization").starts_with("AWS4-")
            || uri.query().is_some_and(|query| query.contains("X-Amz-Algorithm=AWS4-"));
        let first_segment = uri.path().split('/').nth(1).unwrap_or_default();

        // Other APIs have queue names in their paths, which can be digits. So after a prefix, only our account counts.
        let has_prefix =
            first_segment != "v1" && uri.path().split('/').any(|segment| segment == names::ACCOUNT);
        let is_our_path = first_segment.is_empty() || names::is_account(first_segment) || has_prefix;
        match *method {
            Method::POST => is_from_sdk || is_our_path,
            Method::GET => {
                (is_from_sdk || is_our_path) && uri.query().is_some_and(|query| query.contains("Action="))
            }
            _ => false,
        }
    }

    fn answer<'a>(
        &'a self,
        head: Parts,
        exchange: &'a mut SignedRequest<'_>,
    ) -> BoxFuture<'a, Response<Bytes>> {
        Box::pin(async move {
            let protocol = Protocol::of(&head.headers);
            let id = z4_types::uuid(self.first_id.wrapping_add(self.requests.fetch_add(1, Relaxed).into()));
            let answer = self.run(protocol, Arc::new(head), exchange, &id).await;
            answer.unwrap_or_else(|error| protocol.failure(error, &id))
        })
    }
}

impl Door {
    async fn run(
        &self,
        protocol: Protocol,
        head: Arc<Parts>,
        exchange: &mut SignedRequest<'_>,
        request_id: &str,
    ) -> Result<Response<Bytes>, Error> {
        let signature = Signature::of(&head);
        let (session, body) = self.log_in(&head, signature.as_ref(), exchange).await?;

        let shared = Arc::clone(&head);
        let reading = self.lanes.run(session.claim(), body.len(), move || Ok(protocol.read(&shared, &body)));
        let (name, parameters) = reading.await??;
        let action = Action::named(&name)?;

        let region = signature.as_ref().and_then(Signature::region).filter(|region| names::is_name(region));
        let context = Context {
            call: session.call_until(Deadline::of(None, action.extra_time())),
            head: &head,
            cache: &self.cache,
            region: region.unwrap_or(DEFAULT_REGION),
            request_id,
            has_tls: exchange.has_tls(),
            client: exchange.remote().address.ip(),
        };
        let running = action.run(&context, Input(parameters));
        let output = exchange.run(&session, action.describe(), running).await??;

        let answer = protocol.success(&name, output, request_id);
        exchange.make_room(answer.body().len())?;
        Ok(answer)
    }

    /// Returns the caller and the body of its request.
    async fn log_in(
        &self,
        head: &Parts,
        signature: Option<&Signature>,
        exchange: &mut SignedRequest<'_>,
    ) -> Result<(Session, Bytes), Error> {
        let remote = exchange.remote().clone();
        let key =
            signature.map(|signature| self.service.access_key(&remote, &signature.key_id)).transpose()?;
        let Some((signature, key)) = signature.zip(key.flatten()) else {
            let token = z4_port::token(&head.headers).filter(|_| signature.is_none());
            let session = self.service.login(&remote, token).await?;
            let body = exchange.read(head, session.claim()).await?;
            return Ok((session, body));
        };

        // Until the signature is checked, the body must not take the memory of the key's user.
        signature.check(head, self.service.handle().wall())?;
        let claim = PoolClaim { user: key.unverified_user, is_admin: false, ..PoolClaim::NO_USER };
        let body = self.unverified.run(claim.user, exchange.read(head, claim)).await?;
        if !signature.is_made_with(&key.secret, head, &body) {
            let what = "The signature does not match. Check the secret access key, and that no proxy changes the Host header.";
            self.service.refuse_login(
                remote.address,
                Failure::new(ErrorKind::Unauthenticated, reason::LOGIN_FAILED, what),
            );
            return Err(ErrorShape::SignatureDoesNotMatch.because(what));
        }
        signature.check_protocol(head, &body)?;
        Ok((self.service.login(&remote, Some(key.secret.as_bytes())).await?, body))
    }
}
