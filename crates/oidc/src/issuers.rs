//! The issuers of a host, as the service sees them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use jsonwebtoken::dangerous::insecure_decode_claims;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use z4_service::{PendingSignIn, Service, SingleSignOn, VerifiedJwt};
use z4_types::{ErrorKind, Failure, Millis, reason};

use crate::claims::ClaimMapping;
use crate::code_flow::CodeFlow;
use crate::config::{Config, Error};
use crate::http::Http;
use crate::issuer::{Issuer, refused};
use crate::signatures::RING;

/// What the names of users from the identity provider begin with.
const PROVIDER: &str = "oidc";
/// The same for the service accounts of Kubernetes.
pub(crate) const KUBERNETES: &str = "k8s";

/// The issuers that a host trusts.
pub struct TrustedIssuers {
    all: Vec<Arc<Issuer>>,
    audience: String,
    code_flow: Option<CodeFlow>,
}

struct Running {
    issuers: TrustedIssuers,
    clock: Box<dyn Fn() -> Millis + Send + Sync>,
}

/// The only claim that is read before the signature is checked.
#[derive(Deserialize)]
struct Unverified {
    iss: String,
}

impl TrustedIssuers {
    /// Checks the settings, and reads the saved keys. It asks no issuer, so a host can start while they are down.
    ///
    /// # Errors
    /// If a URL or a file cannot be used.
    pub fn open(config: &Config) -> Result<Self, Error> {
        // An error means that it is installed already.
        RING.install_default().ok();

        let provider = config.issuer.as_ref().map(|url| provider(url, config)).transpose().map_err(Error)?;
        let kubernetes = config
            .kubernetes_issuer
            .as_ref()
            .map(|url| kubernetes(url, config))
            .transpose()
            .map_err(Error)?;
        let code_flow = match (&provider, &config.client_id) {
            (Some(issuer), Some(client_id)) => Some(CodeFlow::new(issuer, client_id, config).map_err(Error)?),
            _ => None,
        };
        Ok(Self {
            all: kubernetes.into_iter().chain(provider).collect(),
            audience: config.audience.clone(),
            code_flow,
        })
    }

    /// Lets callers of `service` log in, and fetches keys until it stops. Must be called in a tokio runtime.
    pub fn start(self, service: &Service) {
        for issuer in &self.all {
            let service = service.clone();
            service.handle().clone().spawn_job(
                z4_service::JobSpec::new("oidc-keys"),
                issuer,
                move |issuer, _| {
                    let service = service.clone();
                    async move { issuer.follow(&service).await }
                },
            );
        }

        let handle = service.handle().clone();
        service
            .set_single_sign_on(Arc::new(Running { issuers: self, clock: Box::new(move || handle.wall()) }));
    }

    async fn verify(&self, jwt: &[u8], now: Millis) -> Result<VerifiedJwt, Failure> {
        // Every call brings its JWT, and a signature costs more than a push.
        let hash = digest(&SHA256, jwt);
        let remembered = self.all.iter().find_map(|issuer| issuer.keys().remembered.get(hash.as_ref()));
        if let Some(verified) = remembered.filter(|verified| verified.expires_at > now) {
            return Ok(verified);
        }

        let claimed: Unverified =
            insecure_decode_claims(jwt).map_err(|_| refused("it is damaged, or names no issuer"))?;
        let issuer = self.all.iter().find(|issuer| issuer.url == claimed.iss);
        let issuer = issuer
            .ok_or_else(|| refused("it is from an unknown issuer; compare `iss` with Z4_OIDC_ISSUER"))?;

        // These are taken first, so that newer keys never remember what a withdrawn one has signed.
        let keys = issuer.keys();
        let verified = issuer.verified(&issuer.claims(jwt, &self.audience, now).await?)?;
        keys.remembered.insert(hash.as_ref().to_vec(), verified.clone());
        Ok(verified)
    }

    fn code_flow(&self) -> Result<&CodeFlow, Failure> {
        let what = "browsers cannot sign in here, because Z4_OIDC_CLIENT_ID is not set; log in with a token";
        self.code_flow
            .as_ref()
            .ok_or_else(|| Failure::new(ErrorKind::Unauthenticated, reason::LOGIN_FAILED, what))
    }
}

fn provider(url: &str, config: &Config) -> Result<Arc<Issuer>, String> {
    let http = Http::new(config.ca_file.as_slice(), None)?;
    Issuer::new(url, PROVIDER, config.mapping.clone(), http, &config.data_dir).map(Arc::new)
}

fn kubernetes(url: &str, config: &Config) -> Result<Arc<Issuer>, String> {
    let account = &config.kubernetes_account_dir;
    let cluster_ca = Some(account.join("ca.crt")).filter(|path| path.exists());
    let cas = Vec::from_iter(config.ca_file.iter().cloned().chain(cluster_ca));
    let http = Http::new(&cas, Some(account.join("token")))?;

    // Service accounts get their roles only from the table of users.
    let mapping = ClaimMapping { name_claim: "sub".into(), roles_claim: None, role_map: Vec::new() };
    Issuer::new(url, KUBERNETES, mapping, http, &config.data_dir).map(Arc::new)
}

impl SingleSignOn for Running {
    fn verify<'a>(&'a self, jwt: &'a [u8]) -> BoxFuture<'a, Result<VerifiedJwt, Failure>> {
        Box::pin(self.issuers.verify(jwt, (self.clock)()))
    }

    fn site(&self) -> Option<&str> {
        self.issuers.code_flow.as_ref().map(|flow| flow.site.as_str())
    }

    fn begin(&self, redirect_uri: &str) -> Result<PendingSignIn, Failure> {
        self.issuers.code_flow()?.begin(redirect_uri)
    }

    fn finish<'a>(
        &'a self,
        secret: &'a str,
        state: &'a str,
        code: &'a str,
    ) -> BoxFuture<'a, Result<VerifiedJwt, Failure>> {
        Box::pin(async move { self.issuers.code_flow()?.finish(secret, state, code, (self.clock)()).await })
    }
}
