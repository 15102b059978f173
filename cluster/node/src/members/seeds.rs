//! Addresses as people write them: `shop-1:7000`, `10.0.0.7:7000`, or `/ip4/10.0.0.7/tcp/7000`.
//!
//! A node to join can be given without its key. Such an address is dialled often while this node knows
//! no other node, and later now and then if it belongs to no living member, so that groups of nodes that
//! have started apart still meet. Whether the node that answers is a member is checked as always.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::PeerKey;
use mobula_net::{Net, NetError, split_address};
use tokio::time::{sleep, timeout};

use crate::members::joining::FIRST_SEED_DELAY;
use crate::members::peers::Peers;

/// How often a node that knows no other node dials the addresses that it was told to join.
const DIAL_AGAIN: Duration = Duration::from_millis(250);
/// How often it looks for addresses of unknown nodes among them afterwards.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// How often it dials a seed that has left. If that is the first seed and is started again, it must be found before it
/// begins another cluster.
pub(super) const LEFT_SEED_INTERVAL: Duration = FIRST_SEED_DELAY.checked_div(3).unwrap();

/// The nodes that a node was told to join.
#[derive(Debug, Default)]
pub(crate) struct Seeds {
    /// With their keys, as `/ip4/…/tcp/…/p2p/…`.
    pub(crate) keyed: Vec<(PeerKey, String)>,
    /// Without keys.
    pub(crate) unnamed: Vec<Endpoint>,
    /// The addresses that each of the seeds without keys had when it was last looked up.
    resolved: Vec<Vec<String>>,
    /// The key of the first seed, if it was given with one.
    first_key: Option<PeerKey>,
    /// The seeds are spare hosts, which usually do not run.
    pub(crate) are_spares: bool,
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    host: String,
    port: u16,
}

impl Seeds {
    /// # Errors
    /// Returns [`NetError::Seed`] for the first text that is not an address.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, NetError> {
        let mut seeds = Self::default();
        for text in texts {
            match (split_address(text), Endpoint::parse(text)) {
                (Ok(keyed), _) => seeds.keyed.push(keyed),
                (Err(_), Some(endpoint)) => seeds.unnamed.push(endpoint),
                (Err(why), None) => return Err(why),
            }
        }
        seeds.resolved.resize(seeds.unnamed.len(), Vec::new());
        seeds.first_key = texts.first().and_then(|text| Some(split_address(text).ok()?.0));
        Ok(seeds)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keyed.is_empty() && self.unnamed.is_empty()
    }

    /// Whether the node with this key and address is one of the seeds.
    pub(super) fn contains(&self, key: PeerKey, address: &str) -> bool {
        self.keyed.iter().any(|(seed, _)| *seed == key)
            || self.resolved.iter().flatten().any(|seed| seed == without_key(address))
    }

    /// Whether the first seed is the node with this key and these addresses.
    fn begins_with(&self, key: PeerKey, addresses: &[String]) -> bool {
        match self.first_key {
            Some(first) => first == key,
            None => self.resolved.first().is_some_and(|found| is_only_own(found, addresses)),
        }
    }

    /// Whether the node with these addresses and `members` are more than half of that node and its seeds.
    fn are_mostly_among(&self, addresses: &[String], members: &[(PeerKey, &str)]) -> bool {
        let keyed = self.keyed.iter().map(|(seed, _)| members.iter().any(|(key, _)| key == seed));
        let leads_to_member = |found: &Vec<String>| {
            members.iter().any(|(_, address)| found.iter().any(|it| it == without_key(address)))
        };
        let unnamed = self.resolved.iter().filter(|found| !is_only_own(found, addresses));
        let met = Vec::from_iter(keyed.chain(unnamed.map(leads_to_member)));
        2 * (1 + met.iter().filter(|is_met| **is_met).count()) > 1 + met.len()
    }
}

impl std::fmt::Display for Seeds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let keyed = self.keyed.iter().map(|(_, address)| without_key(address).to_owned());
        let all = Vec::from_iter(keyed.chain(self.unnamed.iter().map(Endpoint::to_string)));
        f.write_str(&all.join(", "))
    }
}

impl Endpoint {
    /// Reads `HOST:PORT`, `[IPV6]:PORT`, or `/PROTOCOL/HOST/tcp/PORT`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (host, port) = match text.strip_prefix('/') {
            Some(parts) => {
                let parts: Vec<&str> = parts.split('/').collect();
                let ([family, host, "tcp", port] | [family, host, "tcp", port, "p2p", _]) =
                    parts[..]
                else {
                    return None;
                };
                ["ip4", "ip6", "dns", "dns4", "dns6"].contains(&family).then_some((host, port))?
            }
            None => text.rsplit_once(':')?,
        };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_name =
            bare.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let is_host = !bare.is_empty() && (is_name || bare.parse::<IpAddr>().is_ok());
        let port = port.parse().ok().filter(|_| is_host)?;
        Some(Self { host: bare.to_owned(), port })
    }

    /// Looks the host up, and returns its addresses as `/ip4/…/tcp/…`.
    pub(crate) async fn resolve(&self) -> std::io::Result<Vec<String>> {
        let found = tokio::net::lookup_host((self.host.as_str(), self.port)).await?;
        Ok(found.map(multiaddr).collect())
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Whether a seed with the addresses `found` is the node with the addresses `own`. A host name can stand for many nodes,
/// so it must lead to no other address of the same family.
fn is_only_own(found: &[String], own: &[String]) -> bool {
    let is_own = |found: &String| {
        // Debian resolves the name of its own host to this address, which no interface lists.
        let listed = found.replace("/127.0.1.1/", "/127.0.0.1/");
        own.iter().map(|own| without_key(own)).any(|own| own == found || own == listed)
    };
    ["/ip4/", "/ip6/"].into_iter().any(|family| {
        let mut of_family = found.iter().filter(|it| it.starts_with(family)).peekable();
        of_family.peek().is_some() && of_family.all(is_own)
    })
}

fn without_key(address: &str) -> &str {
    address.split_once("/p2p/").map_or(address, |(host_and_port, _)| host_and_port)
}

fn multiaddr(address: SocketAddr) -> String {
    let family = if address.is_ipv4() { "ip4" } else { "ip6" };
    format!("/{family}/{}/tcp/{}", address.ip(), address.port())
}

/// Converts an address to listen on or to announce into the form `/ip4/…/tcp/…`, if it has a host
/// name or is written as `HOST:PORT`. Other texts are returned unchanged.
pub(crate) async fn with_ip(address: String) -> String {
    let Some(endpoint) = Endpoint::parse(&address) else { return address };
    // The code that uses the address reports that it cannot be used.
    let found = endpoint.resolve().await.unwrap_or_default();
    found.into_iter().next().unwrap_or(address)
}

impl Peers {
    /// Dials the seeds without a key that belong to no living member.
    pub(crate) async fn find_seeds(self: Arc<Self>) {
        let seeds = self.membership.driven().seeds.unnamed.clone();
        let is_urgent =
            || !self.membership.has_joined() || self.membership.driven().gossip.living_count() <= 1;
        let mut warned = false;
        while !seeds.is_empty() {
            let _ =
                timeout(SEARCH_INTERVAL, self.until(|| is_urgent() || self.has_lost_seed())).await;
            let known = self.known_addresses();
            for (index, seed) in seeds.iter().enumerate() {
                match seed.resolve().await {
                    Ok(addresses) => {
                        for address in addresses.iter().filter(|address| !known.contains(address)) {
                            // A dial that cannot start now is repeated in the next round.
                            let _ = self.net(|net| net.dial_address(address));
                        }
                        self.membership.driven().seeds.resolved[index] = addresses;
                    }
                    Err(why) if !warned => {
                        warned = true;
                        tracing::warn!(
                            target: "mobula::node", %seed, %why,
                            "cannot look up a node to join: check its host name; this node keeps trying"
                        );
                    }
                    Err(_) => {}
                }
            }
            sleep(if is_urgent() { DIAL_AGAIN } else { LEFT_SEED_INTERVAL }).await;
        }
    }

    /// Whether a seed without a key has belonged to a member that is gone, and belongs to no living one.
    fn has_lost_seed(&self) -> bool {
        let driven = self.membership.driven();
        let is_lost = |seed: &String| {
            let mut there =
                driven.gossip.members().filter(|it| without_key(it.address) == seed).peekable();
            there.peek().is_some() && there.all(|member| member.state.is_gone())
        };
        !driven.gossip.is_large() && driven.seeds.resolved.iter().flatten().any(is_lost)
    }

    /// Whether this node is the first of its own seeds.
    pub(super) fn is_first_seed(&self) -> bool {
        let addresses = self.net(Net::addresses).unwrap_or_default();
        self.membership.driven().seeds.begins_with(self.id.key, &addresses)
    }

    /// Whether most of the seeds are living members, counting this node (JN-2).
    pub(super) fn has_met_most_seeds(&self) -> bool {
        let addresses = self.net(Net::addresses).unwrap_or_default();
        let driven = self.membership.driven();
        let living = driven.gossip.members().filter(|member| !member.state.is_gone());
        let living = Vec::from_iter(living.map(|member| (member.key, member.address)));
        driven.seeds.are_spares || driven.seeds.are_mostly_among(&addresses, &living)
    }

    /// The addresses of the members that are living or connected, without their keys. That of any other
    /// may have passed to a node with another key, which gossip would never find.
    fn known_addresses(&self) -> Vec<String> {
        let driven = self.membership.driven();
        let members = driven.gossip.members().filter(|it| it.connected || !it.state.is_gone());
        members.map(|member| without_key(member.address).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let cases = [
            ("shop-1:7000", Some(("shop-1", 7000))),
            (" shop-1.example:7000\n", Some(("shop-1.example", 7000))),
            ("10.0.0.7:7000", Some(("10.0.0.7", 7000))),
            ("[fd00::7]:7000", Some(("fd00::7", 7000))),
            ("/ip4/10.0.0.7/tcp/7000", Some(("10.0.0.7", 7000))),
            ("/dns4/shop-1/tcp/7000", Some(("shop-1", 7000))),
            ("shop-1", None),
            ("shop-1:port", None),
            ("shop-1:70000", None),
            (":7000", None),
            ("http://shop-1:7000", None),
            ("/ip4/10.0.0.7/udp/7000", None),
        ];
        for (text, expected) in cases {
            let read = Endpoint::parse(text);
            let read = read.as_ref().map(|endpoint| (endpoint.host.as_str(), endpoint.port));
            assert_eq!(read, expected, "{text:?}");
        }
    }

    /// JN-1.
    #[test]
    fn a_host_name_makes_a_node_the_first_seed_only_if_it_leads_to_no_other() {
        let (key, own) = (PeerKey([1; 32]), ["/ip4/10.0.0.7/tcp/7000/p2p/key".to_owned()]);
        let is_first = |resolved: &[&[&str]]| {
            let owned = |all: &&[&str]| all.iter().map(|it| format!("{it}/tcp/7000")).collect();
            let resolved = resolved.iter().map(owned).collect();
            Seeds { resolved, ..Seeds::default() }.begins_with(key, &own)
        };
        assert!(is_first(&[&["/ip4/10.0.0.7"], &["/ip4/10.0.0.8"]]));
        assert!(is_first(&[&["/ip6/fd00::7", "/ip4/10.0.0.7"]]));
        assert!(!is_first(&[&["/ip4/10.0.0.8"], &["/ip4/10.0.0.7"]]));
        assert!(!is_first(&[&["/ip4/10.0.0.7", "/ip4/10.0.0.8"]]));
        assert!(!is_first(&[&[]]));
    }

    #[tokio::test]
    async fn a_host_name_becomes_an_address() {
        assert_eq!(with_ip("127.0.0.1:7000".into()).await, "/ip4/127.0.0.1/tcp/7000");
        let local = with_ip("localhost:7000".into()).await;
        assert!(["/ip4/127.0.0.1/tcp/7000", "/ip6/::1/tcp/7000"].contains(&&*local), "{local}");
        assert_eq!(with_ip("nonsense".into()).await, "nonsense");
    }
}
