//! A simulated network: frames can be delayed, lost or duplicated.
//!
//! Each host sends through its own [`SimPort`]. The simulation calls [`SimNet::deliver`] to get the frames that have
//! arrived by now. Each frame has a random delay, so a later one can arrive before an earlier one. A link can be cut in
//! one direction only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use z4_env::{Clock, Frame, PeerNetwork, Rng, SeededRng};
use z4_types::HostId;

use crate::clock::SimClock;

/// How many frames can be on their way over a link between two hosts. If there are more, `send` drops the frame and
/// returns false.
const FRAMES_PER_LINK_MAX: usize = 4_096;
/// A narrow link loses larger frames than this.
const NARROW_BYTES: usize = 1_400;
/// TCP delivers nothing after a lost packet. So the lane of that frame is blocked for this long, until it reconnects.
const RECONNECT_NS: u64 = 3_000_000_000;

/// Properties of all links between hosts. Chances are per million frames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkConfig {
    /// The chance that a frame is lost.
    pub loss_ppm: u32,
    /// The chance that a frame arrives twice, each time with its own delay.
    pub duplicate_ppm: u32,
    /// The shortest time from sending a frame until it arrives, nanoseconds.
    pub delay_ns_min: u64,
    /// The longest time from sending a frame until it arrives, nanoseconds.
    pub delay_ns_max: u64,
}

impl Default for LinkConfig {
    /// Returns the properties of a good local network: delays of 50–200 µs and no losses.
    fn default() -> Self {
        Self { loss_ppm: 0, duplicate_ppm: 0, delay_ns_min: 50_000, delay_ns_max: 200_000 }
    }
}

/// Counts what happened to the frames that hosts sent each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetCounters {
    /// Frames that were passed to `send`.
    pub sent: u64,
    /// Frames that were returned by `deliver`.
    pub delivered: u64,
    /// Frames that were lost by chance.
    pub lost: u64,
    /// Frames that were duplicated.
    pub duplicated: u64,
    /// Frames that were lost because the link was cut.
    pub cut: u64,
    /// Frames that were dropped because the link was full.
    pub full: u64,
}

impl NetCounters {
    /// Adds the counters of another network.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.delivered += other.delivered;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.cut += other.cut;
        self.full += other.full;
    }
}

/// A frame that has arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredFrame {
    /// The host that sent the frame.
    pub from: HostId,
    /// The instance id of the sender's data directories, or 0 if it was not set.
    pub instance: u64,
    /// The host that the frame was sent to.
    pub to: HostId,
    /// The content of the frame.
    pub frame: Frame,
}

struct State {
    rng: SeededRng,
    links: LinkConfig,
    cuts: BTreeSet<(HostId, HostId)>,
    /// The links that lose large frames, and until when their bulk and their urgent lane are blocked.
    narrow: BTreeMap<(HostId, HostId), [u64; 2]>,
    /// Frames on their way. The key is the time of arrival and a serial number, so that frames that arrive at the
    /// same time keep their order.
    under_way: BTreeMap<(u64, u64), DeliveredFrame>,
    on_link: BTreeMap<(HostId, HostId), usize>,
    serial: u64,
    counters: NetCounters,
}

/// A simulated network. Clones are the same network.
#[derive(Clone)]
pub struct SimNet {
    state: Arc<Mutex<State>>,
    clock: SimClock,
}

/// The connection of one host to the network.
#[derive(Clone)]
pub struct SimPort {
    net: SimNet,
    from: HostId,
    instance: u64,
}

impl SimNet {
    /// Returns a network with [`LinkConfig::default`]. `clock` tells its time, and `seed` decides delays and losses.
    #[must_use]
    pub fn new(seed: u64, clock: &SimClock) -> Self {
        let state = State {
            rng: SeededRng::new(seed).fork(4),
            links: LinkConfig::default(),
            cuts: BTreeSet::new(),
            narrow: BTreeMap::new(),
            under_way: BTreeMap::new(),
            on_link: BTreeMap::new(),
            serial: 0,
            counters: NetCounters::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), clock: clock.clone() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the connection of host `from`.
    #[must_use]
    pub fn port(&self, from: HostId) -> SimPort {
        self.port_of(from, 0)
    }

    /// Returns the connection of host `from`, whose data directories have the instance id `instance`.
    #[must_use]
    pub fn port_of(&self, from: HostId, instance: u64) -> SimPort {
        SimPort { net: self.clone(), from, instance }
    }

    /// Sets the properties of links for frames that are sent from now on.
    pub fn set_links(&self, links: LinkConfig) {
        assert!(links.delay_ns_min <= links.delay_ns_max, "the shortest delay is not the longest");
        self.state().links = links;
    }

    /// Cuts the link from `from` to `to`. The other direction still works.
    pub fn cut(&self, from: &HostId, to: &HostId) {
        self.state().cuts.insert((from.clone(), to.clone()));
    }

    /// Returns whether the link from `from` to `to` is cut.
    #[must_use]
    pub fn is_cut(&self, from: &HostId, to: &HostId) -> bool {
        self.state().cuts.contains(&(from.clone(), to.clone()))
    }

    /// Makes the link from `from` to `to` lose large frames, as a wrong MTU does.
    pub fn narrow(&self, from: &HostId, to: &HostId) {
        self.state().narrow.entry((from.clone(), to.clone())).or_default();
    }

    /// Drops the urgent frames that are under way from a host. None arrives after the end of its connection.
    pub fn drop_urgent_from(&self, from: &HostId) {
        let State { under_way, on_link, .. } = &mut *self.state();
        under_way.retain(|_, delivery| {
            let is_dropped = delivery.from == *from && delivery.frame.urgent;
            if is_dropped {
                *on_link.get_mut(&(from.clone(), delivery.to.clone())).expect("it was counted") -= 1;
            }
            !is_dropped
        });
    }

    /// Repairs all links that were cut or narrowed.
    pub fn heal(&self) {
        self.state().narrow.clear();
        self.state().cuts.clear();
    }

    /// Drops all frames that are under way to `to`, because it restarts.
    pub fn forget(&self, to: &HostId) {
        let mut state = self.state();
        state.under_way.retain(|_, delivery| delivery.to != *to);
        state.on_link.retain(|link, _| link.1 != *to);
    }

    /// Returns the next frame that has arrived by now.
    #[must_use]
    pub fn deliver(&self) -> Option<DeliveredFrame> {
        let now = self.clock.monotonic_ns();
        let mut state = self.state();
        let entry = state.under_way.first_entry().filter(|entry| entry.key().0 <= now)?;
        let delivery = entry.remove();
        let link = (delivery.from.clone(), delivery.to.clone());
        *state.on_link.get_mut(&link).expect("a frame under way is counted on its link") -= 1;
        state.counters.delivered += 1;
        Some(delivery)
    }

    /// Returns when the next frame arrives, monotonic time in nanoseconds.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        self.state().under_way.keys().next().map(|key| key.0)
    }

    /// Returns what happened to the frames so far.
    #[must_use]
    pub fn counters(&self) -> NetCounters {
        self.state().counters
    }
}

impl State {
    fn send(&mut self, now: u64, delivery: &DeliveredFrame) -> bool {
        self.counters.sent += 1;
        let link = (delivery.from.clone(), delivery.to.clone());
        let waiting = self.on_link.entry(link.clone()).or_default();
        if *waiting >= FRAMES_PER_LINK_MAX {
            self.counters.full += 1;
            return false;
        }
        if self.cuts.contains(&link) {
            self.counters.cut += 1;
            return true;
        }
        if let Some(lanes) = self.narrow.get_mut(&link) {
            let blocked_until = &mut lanes[usize::from(delivery.frame.urgent)];
            if now >= *blocked_until && delivery.frame.body.len() > NARROW_BYTES {
                *blocked_until = now + RECONNECT_NS;
            }
            if now < *blocked_until {
                self.counters.cut += 1;
                return true;
            }
        }
        if self.links.loss_ppm > 0 && self.rng.chance(u64::from(self.links.loss_ppm), 1_000_000) {
            self.counters.lost += 1;
            return true;
        }
        let twice =
            self.links.duplicate_ppm > 0 && self.rng.chance(u64::from(self.links.duplicate_ppm), 1_000_000);
        self.counters.duplicated += u64::from(twice);
        for _ in 0..=u8::from(twice) {
            *waiting += 1;
            let spread = self.links.delay_ns_max - self.links.delay_ns_min;
            let at = now + self.links.delay_ns_min + self.rng.below(spread + 1);
            self.serial += 1;
            self.under_way.insert((at, self.serial), delivery.clone());
        }
        true
    }
}

impl PeerNetwork for SimPort {
    fn send(&mut self, to: &HostId, frame: Frame) -> bool {
        let now = self.net.clock.monotonic_ns();
        let (from, instance) = (self.from.clone(), self.instance);
        let delivery = DeliveredFrame { from, instance, to: to.clone(), frame };
        self.net.state().send(now, &delivery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> HostId {
        HostId(name.to_owned())
    }

    fn frame(number: u8) -> Frame {
        Frame { urgent: false, body: vec![number] }
    }

    fn drain(net: &SimNet, clock: &SimClock) -> Vec<u8> {
        clock.step_ms(1_000);
        std::iter::from_fn(|| net.deliver()).map(|delivery| delivery.frame.body[0]).collect()
    }

    #[test]
    fn a_frame_arrives_after_its_delay_and_not_before() {
        let clock = SimClock::new();
        let net = SimNet::new(1, &clock);
        assert!(net.port(host("a")).send(&host("b"), frame(1)));
        assert_eq!(net.deliver(), None);
        let at = net.next_at().expect("one frame is under way");
        clock.step(at);
        assert_eq!(
            net.deliver(),
            Some(DeliveredFrame { from: host("a"), instance: 0, to: host("b"), frame: frame(1) })
        );
    }

    #[test]
    fn which_frames_are_lost_doubled_or_reordered_depends_only_on_the_seed() {
        let run = |seed| {
            let clock = SimClock::new();
            let net = SimNet::new(seed, &clock);
            net.set_links(LinkConfig { loss_ppm: 200_000, duplicate_ppm: 200_000, ..LinkConfig::default() });
            let mut port = net.port(host("a"));
            (0..100).for_each(|number| assert!(port.send(&host("b"), frame(number))));
            (drain(&net, &clock), net.counters())
        };
        let (order, counters) = run(5);
        assert_eq!((order.clone(), counters), run(5));
        assert_ne!(order, run(6).0);
        assert!(counters.lost > 0 && counters.duplicated > 0 && !order.is_sorted());
    }

    #[test]
    fn a_cut_link_loses_frames_in_one_direction_and_a_full_link_refuses_them() {
        let clock = SimClock::new();
        let net = SimNet::new(1, &clock);
        net.cut(&host("a"), &host("b"));
        assert!(net.port(host("a")).send(&host("b"), frame(1)));
        assert!(net.port(host("b")).send(&host("a"), frame(2)));
        assert_eq!(drain(&net, &clock), [2]);
        net.heal();
        let mut port = net.port(host("a"));
        let taken = (0..5_000).filter(|_| port.send(&host("b"), frame(3))).count();
        assert_eq!(taken, FRAMES_PER_LINK_MAX);
        net.forget(&host("b"));
        assert!(port.send(&host("b"), frame(4)));
        assert_eq!(drain(&net, &clock), [4]);
        net.cut(&host("a"), &host("b"));
        assert!(net.is_cut(&host("a"), &host("b")) && !net.is_cut(&host("b"), &host("a")));
    }
}
