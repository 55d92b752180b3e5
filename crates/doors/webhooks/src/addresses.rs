//! Decides which addresses a webhook may call.
//!
//! Whoever can name a URL can make a host send a request from inside its network, and read the answer. That is known as
//! SSRF. So only public addresses are called, and those that the operator has listed. A name proves nothing: it is
//! looked up for each new connection, and we connect to exactly the addresses that we have checked.
//!
//! # Caveats
//! - We cannot see through a proxy. So the HTTP ports of z4 also refuse webhooks themselves (`origin.rs` in `z4-port`).
//!
//! Sources: IANA's registries of special-purpose addresses (RFC 6890); ADR-0066.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::LazyLock;

use ipnet::IpNet;
use z4_service::{PoolClaim, Service};

use crate::lookups::DnsLookups;
use crate::url::Origin;

/// What is not public. All of IPv6 outside of 2000::/3 is among it. 168.63.129.16 is the host of a machine in Azure.
static PRIVATE: LazyLock<AllowedAddresses> = LazyLock::new(|| {
    let ranges = "0.0.0.0/8, 10.0.0.0/8, 100.64.0.0/10, 127.0.0.0/8, 168.63.129.16, 169.254.0.0/16, 172.16.0.0/12, \
                  192.0.0.0/24, 192.168.0.0/16, 198.18.0.0/15, 224.0.0.0/3, ::/3, 4000::/2, 8000::/1, 2001::/23, 2002::/16";
    ranges.parse().expect("they are valid")
});

/// Ranges of addresses. It is parsed from a list such as `10.0.0.0/8,::1`.
#[derive(Debug, Clone, Default)]
pub struct AllowedAddresses(Vec<IpNet>);

/// Turns receivers into addresses that may be called.
pub(crate) struct AddressGuard {
    service: Service,
    allowed: AllowedAddresses,
    own_ports: Vec<u16>,
    lookups: DnsLookups,
}

/// Why a receiver has not answered.
pub(crate) enum Unreachable {
    /// The lookup, the connection or the request has failed.
    Failed(String),
    /// It has no address that may be called.
    Forbidden(String),
    /// We could not try, because this host or the user lacks a DNS slot or a descriptor.
    Overloaded,
}

impl FromStr for AllowedAddresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let range = |text: &str| {
            let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            parsed.map_err(|_| format!("{text:?} is not an IP address, or a range such as 10.0.0.0/8"))
        };
        text.split(',')
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .map(range)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl AllowedAddresses {
    fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&ip))
    }

    fn permits(&self, ip: IpAddr) -> bool {
        let ip = destination(ip);
        !PRIVATE.contains(ip) || self.contains(ip)
    }
}

impl AddressGuard {
    pub(crate) fn new(service: Service, allowed: AllowedAddresses, own_ports: Vec<u16>) -> Self {
        Self { service, allowed, own_ports, lookups: DnsLookups::new() }
    }

    /// Looks a receiver up, and returns those of its addresses that may be called. The caller must limit the time.
    pub(crate) async fn addresses(
        &self,
        Origin { host, port, .. }: &Origin,
        claim: PoolClaim,
    ) -> Result<Vec<SocketAddr>, Unreachable> {
        let mut addresses = self.lookups.resolve(host, *port, claim).await?;
        for address in &addresses {
            if self.is_own(*address).await {
                return Err(Unreachable::Forbidden(format!(
                    "{address} is a port of z4, which webhooks may not call"
                )));
            }
        }

        addresses.retain(|address| self.allowed.permits(address.ip()));
        if addresses.is_empty() {
            let what = format!(
                "{host} has no public address; an operator can allow private addresses with Z4_WEBHOOK_ALLOW"
            );
            return Err(Unreachable::Forbidden(what));
        }
        Ok(addresses)
    }

    /// Hosts announce only some of their ports. We assume that their others have the same numbers as ours.
    async fn is_own(&self, address: SocketAddr) -> bool {
        let registry = self.service.handle().registry();
        let is_our_number = self.own_ports.contains(&address.port());
        let suffix = format!(":{}", address.port());
        let announced =
            registry.hosts_with_data().flat_map(|host| host.doors.values().chain([&host.address]));
        let candidates = Vec::from_iter(announced.filter(|known| is_our_number || known.ends_with(&suffix)));
        if candidates.is_empty() && !is_our_number {
            return false;
        }

        // A socket can be bound only to an address of this machine.
        let ip = destination(address.ip());
        let is_local = |ip: IpAddr| UdpSocket::bind((ip, 0)).is_ok();
        if is_our_number && is_local(ip) {
            return true;
        }
        for candidate in candidates {
            let known = self.lookups.resolver.resolve(candidate).await.unwrap_or_default();
            if known
                .iter()
                .any(|known| known.ip().to_canonical() == ip || (is_local(ip) && is_local(known.ip())))
            {
                return true;
            }
        }
        false
    }
}

/// Returns the IPv4 address that an IPv6 one stands for, by mapping or by NAT64 (RFC 6052).
fn destination(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V6(ip) if ip.segments().starts_with(&[0x64, 0xff9b, 0, 0, 0, 0]) => {
            Ipv4Addr::from(ip.to_bits() as u32).into()
        }
        ip => ip.to_canonical(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_listed_addresses_are_permitted() {
        let allowed: AllowedAddresses = "10.1.0.0/16, fd00::7".parse().expect("valid");
        let permitted =
            "8.8.8.8 172.32.0.1 100.128.0.1 2606:4700::1 64:ff9b::808:808 10.1.2.3 ::ffff:10.1.2.3 fd00::7";
        let refused = "0.0.0.0 127.9.9.9 10.2.0.1 172.31.0.1 192.168.0.1 169.254.169.254 100.64.0.1 224.0.0.1 255.255.255.255 \
                       :: ::1 fe80::1 fd00:ec2::254 ff02::1 ::ffff:127.0.0.1 ::10.1.2.3 64:ff9b::a9fe:a9fe 2002:7f00:1:: 2001::1";
        for (texts, expected) in [(permitted, true), (refused, false)] {
            for text in texts.split(' ') {
                assert_eq!(allowed.permits(text.parse().expect(text)), expected, "{text}");
            }
        }
    }
}
