//! URLs, and the list of hosts that tasks may name.
//!
//! A URL is parsed once. What is checked, what is looked up and what is sent all come from that result.

use std::fmt;

use hyper::Uri;
use z4_types::limits::WEBHOOK_TEXT_BYTES_MAX;

/// The server in a URL. We call it a *receiver*.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub(crate) has_tls: bool,
    /// In lower case. An IPv6 address has brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) origin: Origin,
    pub(crate) uri: Uri,
}

/// The setting `webhook_hosts`: names or patterns, each perhaps with a port.
#[derive(Debug, Default)]
pub(crate) struct Hosts(Vec<(String, Option<u16>)>);

impl Url {
    /// The error can follow the name of the URL in a sentence.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const MALFORMED: &str =
            "must be a URL such as https://example.com/hook, in ASCII and at most 4 KiB long";
        let uri = text
            .parse::<Uri>()
            .ok()
            .filter(|_| text.len() <= WEBHOOK_TEXT_BYTES_MAX && text.is_ascii())
            .ok_or(MALFORMED)?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(MALFORMED);
        };
        if authority.as_str().contains('@') {
            return Err(
                "contains a user name or password, which anyone who can read the settings would see; use an Authorization header",
            );
        }

        let (host, port) =
            host_and_port(authority.as_str()).filter(|(host, _)| is_host(host)).ok_or(MALFORMED)?;
        let has_tls = scheme == "https";
        Ok(Self {
            origin: Origin { has_tls, host, port: port.unwrap_or(if has_tls { 443 } else { 80 }) },
            uri,
        })
    }

    /// Returns whether both lead to the same server, and have the same path and query.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.origin == other.origin
            && (self.uri.path(), self.uri.query()) == (other.uri.path(), other.uri.query())
    }
}

impl Hosts {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let is_pattern = |host: &str| host == "*" || is_host(host.strip_prefix("*.").unwrap_or(host));
        let all = text.split(',').map(|one| host_and_port(one.trim()).filter(|(host, _)| is_pattern(host)));
        let all = all.collect::<Option<_>>().filter(|_| text.len() <= WEBHOOK_TEXT_BYTES_MAX);
        all.map(Self).ok_or("must be a list such as a.example,*.b.example,c.example:8080, at most 4 KiB long")
    }

    pub(crate) fn contains(&self, origin: &Origin) -> bool {
        self.0.iter().any(|(host, port)| {
            let has_name =
                host.strip_prefix('*').map_or(*host == origin.host, |end| origin.host.ends_with(end));
            has_name && port.is_none_or(|port| port == origin.port)
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", if self.has_tls { "https" } else { "http" }, self.host, self.port)
    }
}

fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => Some((host.to_ascii_lowercase(), Some(port.parse().ok()?))),
        None => Some((text.to_ascii_lowercase(), None)),
    }
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            (1..=255).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_cannot_pass_for_one_on_the_list() {
        let hosts = Hosts::parse("a.example, *.b.example,[::1]:81").expect("valid");
        let is_allowed = |text| Url::parse(text).is_ok_and(|url| hosts.contains(&url.origin));
        for text in ["https://A.example/x", "http://x.b.example:8", "http://[::1]:81"] {
            assert!(is_allowed(text), "{text}");
        }
        for text in [
            "http://a.example@evil",
            "http://evil#.b.example",
            "http://evil\\.b.example",
            "http://xb.example",
            "http://[::1]",
            "http://a.example:99999",
            "ftp://a.example",
        ] {
            assert!(!is_allowed(text), "{text}");
        }
    }
}
