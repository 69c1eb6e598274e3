//! The simulated network, which delays, drops, duplicates and corrupts messages on each directed link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_raft::frame::{self, HEADER_BYTES};
use quorate_raft::types::MemberId;
use quorate_raft::wire::{self, Msg};

use crate::rng::Rng;

const BLOCK_NOTICED_US: u64 = 300_000;
/// On average, one message in this many is saved for replay.
const REMEMBER_EVERY: u64 = 16;
/// Maximum number of saved messages.
const REMEMBERED_MAX: usize = 256;
/// Maximum number of messages queued for a stalled receiver. Further messages are lost.
const STUCK_MAX: u64 = 300;
/// The minimum retransmission timeout of Linux.
const RETRANSMISSION_US: u64 = 200_000;
const FRAME_BYTES_MAX: usize = 8 << 20;

/// The state of one directed link. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    cut: bool,
    blocked_since: Option<u64>,
    /// The link alternates between up and down at this interval. 0 disables flapping.
    flap_us: u64,
}

/// Temporary conditions that apply to the whole network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetworkConditions {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub corrupt_per_mille: u64,
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    /// Probability that a message is delayed by `straggler_us`, so that messages from old terms arrive late.
    pub straggler_per_mille: u64,
    pub straggler_us: u64,
}

/// A quiet local network.
pub const CALM: NetworkConditions = NetworkConditions {
    loss_per_mille: 0,
    duplicate_per_mille: 0,
    corrupt_per_mille: 0,
    delay_min_us: 100,
    delay_max_us: 600,
    straggler_per_mille: 0,
    straggler_us: 0,
};

/// The connection that carries appends, with limited bandwidth and a bounded queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wire {
    pub bytes_per_s: u64,
    /// An append that would exceed this queue size is dropped, and the sender is notified.
    pub queue_bytes: u64,
}

/// Slow TCP connections. A lost packet is retransmitted, and holds up the messages behind it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowConnections {
    pub delay_us: u64,
    pub loss_per_mille: u64,
}

/// A receiver that has temporarily stopped reading. Messages to it are queued in order.
#[derive(Clone, Copy, Debug)]
struct Stuck {
    until: u64,
    waiting: u64,
}

/// A previously sent message, saved for replay.
#[derive(Clone, Debug)]
pub struct Remembered {
    pub from: MemberId,
    pub to: MemberId,
    pub msg: Msg,
}

/// The result of decoding a corrupted frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damaged {
    /// The checksum or the decoder rejected the frame.
    Refused,
    /// The frame decoded to the original message.
    Unchanged,
    /// The frame decoded to a different message.
    Accepted,
}

#[derive(Debug)]
pub struct Net {
    links: BTreeMap<(MemberId, MemberId), Link>,
    stuck: BTreeMap<MemberId, Stuck>,
    remembered: VecDeque<Remembered>,
    /// Arrival time of the last message on each link, used to detect reordering.
    arrivals: BTreeMap<(MemberId, MemberId), u64>,
    /// For each link, the time at which the link finishes transmitting its queued appends, and the time at which the
    /// last append arrives.
    busy_until: BTreeMap<(MemberId, MemberId), (u64, u64)>,
    /// The members whose connections are slow, and the arrival time of the last message on each such link.
    pub slow: BTreeMap<MemberId, SlowConnections>,
    slow_arrivals: BTreeMap<(MemberId, MemberId), u64>,
    pub wire: Option<Wire>,
    pub weather: NetworkConditions,
    rng: Rng,
    pub lost: u64,
    pub duplicated: u64,
    pub stragglers: u64,
    /// Arrival time of the last append sent during a network storm (a period of degraded network conditions). Later
    /// appends queue behind it.
    storm_ends: u64,
    pub overtaken: u64,
    pub waited: u64,
}

impl Net {
    pub fn new(rng: Rng) -> Net {
        Net {
            links: BTreeMap::new(),
            stuck: BTreeMap::new(),
            remembered: VecDeque::new(),
            arrivals: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            slow: BTreeMap::new(),
            slow_arrivals: BTreeMap::new(),
            wire: None,
            weather: CALM,
            rng,
            lost: 0,
            duplicated: 0,
            stragglers: 0,
            storm_ends: 0,
            overtaken: 0,
            waited: 0,
        }
    }

    pub fn cut(&mut self, from: MemberId, to: MemberId) {
        self.links.entry((from, to)).or_default().cut = true;
    }

    /// Makes a link lose entries and forwarded writes, but no other messages.
    pub fn block(&mut self, from: MemberId, to: MemberId, now: u64) {
        self.links.entry((from, to)).or_default().blocked_since.get_or_insert(now);
    }

    pub fn is_blocked(&self, from: MemberId, to: MemberId) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.blocked_since.is_some())
    }

    /// Returns the blocked links that a member's transport has noticed. It is faster than the real one, so that short
    /// faults reach the member's reaction too.
    pub fn noticed_blocks(&self, from: MemberId, now: u64) -> BTreeSet<MemberId> {
        let is_noticed = |link: &Link| link.blocked_since.is_some_and(|since| now - since >= BLOCK_NOTICED_US);
        self.links
            .iter()
            .filter(|((sender, _), link)| *sender == from && is_noticed(link))
            .map(|((_, to), _)| *to)
            .collect()
    }

    pub fn mend(&mut self, from: MemberId, to: MemberId) {
        self.links.remove(&(from, to));
    }

    pub fn flap(&mut self, from: MemberId, to: MemberId, period_us: u64) {
        self.links.entry((from, to)).or_default().flap_us = period_us;
    }

    /// Stalls the receiver `to` until the given time.
    pub fn stick(&mut self, to: MemberId, until: u64) {
        self.stuck.insert(to, Stuck { until, waiting: 0 });
    }

    pub fn heal(&mut self) {
        self.links.clear();
        self.stuck.clear();
        self.weather = CALM;
    }

    pub fn heal_links(&mut self) {
        self.links.clear();
    }

    pub fn is_cut(&self, from: MemberId, to: MemberId, now: u64) -> bool {
        self.links.get(&(from, to)).is_some_and(|l| l.cut || (l.flap_us > 0 && (now / l.flap_us) % 2 == 1))
    }

    /// Whether no network fault is active.
    pub fn is_calm(&self, now: u64) -> bool {
        let is_over = self.storm_ends <= now && self.stuck.values().all(|stuck| stuck.until <= now);
        self.links.is_empty() && self.slow.is_empty() && self.weather == CALM && is_over
    }

    /// Returns the delay of each delivered copy of a message, or nothing if it is lost. Delays are independent, so
    /// messages can be reordered.
    pub fn deliveries(&mut self, from: MemberId, to: MemberId, now: u64) -> Vec<u64> {
        if self.is_cut(from, to, now) || self.rng.chance(self.weather.loss_per_mille) {
            self.lost += 1;
            return Vec::new();
        }
        if let Some(stuck) = self.stuck.get_mut(&to).filter(|stuck| stuck.until > now) {
            stuck.waiting += 1;
            if stuck.waiting > STUCK_MAX {
                self.lost += 1;
                return Vec::new();
            }
            self.waited += 1;
            return vec![stuck.until - now + stuck.waiting];
        }
        if let Some(slow) = self.slow.get(&from).or(self.slow.get(&to)).copied() {
            let retransmission_us = if self.rng.chance(slow.loss_per_mille) { RETRANSMISSION_US } else { 0 };
            let arrival = now + self.delay() + slow.delay_us + retransmission_us;
            let last = self.slow_arrivals.entry((from, to)).or_default();
            *last = arrival.max(*last + 1);
            return vec![*last - now];
        }
        let mut copies = vec![self.delay()];
        if self.rng.chance(self.weather.duplicate_per_mille) {
            self.duplicated += 1;
            copies.push(self.delay());
        }
        if self.weather != CALM {
            let last = self.arrivals.entry((from, to)).or_default();
            self.overtaken += u64::from(now + copies[0] < *last);
            *last = (*last).max(now + copies[0]);
        }
        copies
    }

    /// Returns the arrival time of an append sent now with latency `delay`, or `None` if it is dropped. Appends are
    /// reordered only while network conditions are degraded.
    pub fn carry(&mut self, link: (MemberId, MemberId), bytes: u64, now: u64, delay: u64) -> Option<u64> {
        let (busy_until, last_arrival) = self.busy_until.entry(link).or_default();
        let mut left = now;
        if let Some(wire) = self.wire {
            let begins = now.max(*busy_until);
            let queued = (begins - now) * wire.bytes_per_s / 1_000_000;
            if queued > 0 && queued + bytes > wire.queue_bytes {
                return None;
            }
            left = begins + bytes * 1_000_000 / wire.bytes_per_s;
            *busy_until = left;
        }
        let arrival = if self.weather == CALM { (left + delay).max(*last_arrival + 1) } else { left + delay };
        *last_arrival = arrival.max(*last_arrival);
        if self.weather != CALM {
            self.storm_ends = self.storm_ends.max(arrival);
        }
        Some(arrival)
    }

    fn delay(&mut self) -> u64 {
        if self.rng.chance(self.weather.straggler_per_mille) {
            self.stragglers += 1;
            return self.rng.between(self.weather.delay_min_us, self.weather.straggler_us);
        }
        self.rng.between(self.weather.delay_min_us, self.weather.delay_max_us)
    }

    /// Saves a random sample of messages for replay.
    pub fn remember(&mut self, from: MemberId, to: MemberId, msg: &Msg) {
        if self.rng.below(REMEMBER_EVERY) != 0 {
            return;
        }
        if self.remembered.len() == REMEMBERED_MAX {
            self.remembered.pop_front();
        }
        self.remembered.push_back(Remembered { from, to, msg: msg.clone() });
    }

    /// Picks saved messages to deliver again.
    pub fn replay(&mut self, count: u64) -> Vec<Remembered> {
        let kept = self.remembered.make_contiguous();
        (0..count).filter_map(|_| self.rng.pick(kept).cloned()).collect()
    }

    /// Decides at random whether to corrupt the next frame.
    pub fn is_damaging(&mut self) -> bool {
        self.weather.corrupt_per_mille > 0 && self.rng.chance(self.weather.corrupt_per_mille)
    }

    /// Encodes a message, corrupts the bytes and decodes them as a peer would. If `trusting` is set, the checksum is
    /// not verified.
    pub fn damage(&mut self, msg: &Msg, trusting: bool) -> (Damaged, Option<Msg>) {
        let mut bytes = framed(msg);
        match self.rng.below(4) {
            0 => {
                let keep = self.rng.below(bytes.len() as u64);
                bytes.truncate(usize::try_from(keep).expect("a length fits"));
            }
            1 => {
                // Overwrite a short range with random bytes.
                let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("a length fits");
                let end = bytes.len().min(at + 16);
                for byte in &mut bytes[at..end] {
                    *byte = self.rng.below(256) as u8;
                }
            }
            _ => {
                for _ in 0..self.rng.between(1, 4) {
                    let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("a length fits");
                    bytes[at] ^= 1 << self.rng.below(8);
                }
            }
        }
        let read = if trusting { unframe_trusting(&bytes) } else { unframe(&bytes) };
        match read {
            None => (Damaged::Refused, None),
            Some(read) if read == *msg => (Damaged::Unchanged, Some(read)),
            Some(read) => (Damaged::Accepted, Some(read)),
        }
    }
}

/// Encodes a message in its wire format.
pub fn framed(msg: &Msg) -> BytesMut {
    let mut bytes = BytesMut::new();
    let start = frame::begin(&mut bytes);
    wire::encode(msg, &mut bytes);
    frame::seal(&mut bytes, start);
    bytes
}

/// Decodes a frame that holds one message. Returns `None` if the frame is invalid.
pub fn unframe(bytes: &[u8]) -> Option<Msg> {
    let (header, body) = split(bytes)?;
    let length = frame::body_bytes(header, FRAME_BYTES_MAX).ok()?;
    let body = body.get(..length)?;
    frame::check(header, body).ok()?;
    decode_whole(body)
}

/// Decodes a frame without verifying its checksum, to expose the decoder to corrupt input.
fn unframe_trusting(bytes: &[u8]) -> Option<Msg> {
    decode_whole(split(bytes)?.1)
}

fn split(bytes: &[u8]) -> Option<([u8; HEADER_BYTES], &[u8])> {
    let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    Some((*header, body))
}

fn decode_whole(body: &[u8]) -> Option<Msg> {
    let mut body = Bytes::copy_from_slice(body);
    let msg = wire::decode(&mut body).ok()?;
    body.is_empty().then_some(msg)
}
