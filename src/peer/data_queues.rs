//! The order in which the data frames of a connection are written.
//!
//! Why it exists: on a slow link one long frame takes seconds, and a backlog minutes. So calls, Raft's streams and
//! other streams each have a queue for short, medium and long frames, the queues take turns, and a frame that is
//! longer than a turn is written in parts.
//!
//! # Invariants
//!
//! * A frame waits only for the earlier frames of its queue, and for equal turns of the other queues.
//! * A stream has at most one frame in a queue. So its frames keep their order, and streams take turns.
//! * Only the first frame of a queue can be partly written.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::Share;
use super::frame::{Frame, Kind};
use crate::limits::{
    PEER_PARTIAL_FRAMES_MAX, PEER_WRITE_BATCH_BYTES, PEER_WRITE_BATCH_BYTES_MIN, PEER_WRITE_SLOW,
};

/// The queues of one class.
const SIZES: usize = 3;

/// The number of classes.
const TRAFFIC_CLASSES: usize = 3;

const _: () = assert!(
    TRAFFIC_CLASSES * (SIZES - 1) <= PEER_PARTIAL_FRAMES_MAX,
    "only short frames are never split"
);

/// The frames that share a bound, and a queue for each size.
#[derive(Clone, Copy, Debug)]
pub(super) enum TrafficClass {
    Calls,
    RaftStreams,
    OtherStreams,
}

impl TrafficClass {
    const fn of(frame: &Frame) -> Self {
        match Share::of(frame.channel) {
            _ if !is_of_stream(frame) => Self::Calls,
            Share::Raft => Self::RaftStreams,
            Share::Other => Self::OtherStreams,
        }
    }
}

/// The number of queues.
pub(super) const DATA_QUEUES: usize = TRAFFIC_CLASSES * SIZES;

/// Returns the queue of a message.
pub(super) const fn queue_of(class: TrafficClass, bytes: usize) -> usize {
    let size = if is_short(bytes) {
        0
    } else if bytes <= PEER_WRITE_BATCH_BYTES {
        1
    } else {
        2
    };
    class as usize * SIZES + size
}

/// Returns whether a message is written whole on any link.
pub(super) const fn is_short(bytes: usize) -> bool {
    bytes <= PEER_WRITE_BATCH_BYTES_MIN
}

/// Returns whether a frame belongs to a stream.
pub(super) const fn is_of_stream(frame: &Frame) -> bool {
    matches!(frame.kind, Kind::StreamOpen | Kind::StreamData | Kind::StreamEnd | Kind::StreamStop)
}

/// The size of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Queued {
    pub(super) bytes: usize,
    pub(super) frames: usize,
}

impl Queued {
    pub(super) fn add(&mut self, frame: &Frame) {
        self.bytes += frame.wire_bytes();
        self.frames += 1;
    }

    pub(super) fn remove(&mut self, frame: &Frame) {
        self.bytes -= frame.wire_bytes();
        self.frames -= 1;
    }
}

#[derive(Debug, Default)]
struct DataQueue {
    frames: VecDeque<Frame>,
    /// Whether parts of the first frame were taken.
    is_begun: bool,
}

/// The queued data frames of one end of a connection.
#[derive(Debug, Default)]
pub(super) struct DataQueues {
    queues: [DataQueue; DATA_QUEUES],
    /// The queue whose turn it is, and the bytes that it has had in this turn.
    turn: (usize, usize),
    /// For each stream that has a frame in a queue, its later frames.
    later: HashMap<u64, VecDeque<Frame>>,
    calls: Queued,
    raft_streams: Queued,
    other_streams: Queued,
}

impl DataQueues {
    pub(super) const fn bytes(&self) -> usize {
        self.calls.bytes + self.stream_bytes()
    }

    pub(super) const fn stream_bytes(&self) -> usize {
        self.raft_streams.bytes + self.other_streams.bytes
    }

    /// Returns the size of the class of a frame.
    pub(super) const fn size_for(&self, frame: &Frame) -> Queued {
        match TrafficClass::of(frame) {
            TrafficClass::Calls => self.calls,
            TrafficClass::RaftStreams => self.raft_streams,
            TrafficClass::OtherStreams => self.other_streams,
        }
    }

    /// Returns whether a stream has queued frames.
    pub(super) fn has_stream(&self, id: u64) -> bool {
        self.later.contains_key(&id)
    }

    pub(super) fn push(&mut self, frame: Frame) {
        self.queued(TrafficClass::of(&frame)).add(&frame);
        if is_of_stream(&frame) {
            match self.later.entry(frame.id) {
                Entry::Occupied(later) => return later.into_mut().push_back(frame),
                Entry::Vacant(first) => drop(first.insert(VecDeque::new())),
            }
        }
        self.enqueue(frame);
    }

    /// Takes the next frame, or a part of `turn_bytes` if the frame is longer and `splits`. `begins` is asked
    /// before the first byte of each frame, which is dropped if it returns `false`.
    pub(super) fn pop(
        &mut self,
        turn_bytes: usize,
        splits: bool,
        mut begins: impl FnMut(&Frame) -> bool,
    ) -> Option<Frame> {
        while self.bytes() > 0 {
            let (index, used) = self.turn;
            let queue = self.queues.get_mut(index)?;
            let next = if used < turn_bytes { queue.frames.pop_front() } else { None };
            let Some(mut frame) = next else {
                self.turn = ((index + 1) % DATA_QUEUES, 0);
                continue;
            };
            let is_wanted = std::mem::take(&mut queue.is_begun) || begins(&frame);
            if is_wanted && splits && frame.payload.len() > turn_bytes {
                let part = frame.split_part(turn_bytes);
                let class = TrafficClass::of(&frame);
                queue.frames.push_front(frame);
                queue.is_begun = true;
                self.queued(class).bytes -= turn_bytes;
                self.turn.1 += turn_bytes;
                return Some(part);
            }
            self.queued(TrafficClass::of(&frame)).remove(&frame);
            if is_of_stream(&frame) {
                match self.later.get_mut(&frame.id).and_then(VecDeque::pop_front) {
                    Some(next) => self.enqueue(next),
                    None => drop(self.later.remove(&frame.id)),
                }
            }
            if is_wanted {
                self.turn.1 += frame.wire_bytes();
                return Some(frame);
            }
        }
        None
    }

    /// Drops the messages of a stream; returns whether parts of one were taken.
    pub(super) fn drop_messages(&mut self, id: u64) -> bool {
        let Some(mut frames) = self.later.remove(&id) else { return false };
        let mut is_begun = false;
        for queue in self.queues.iter_mut().skip(SIZES) {
            let Some(position) = queue.frames.iter().position(|frame| frame.id == id) else {
                continue;
            };
            // A frame that is no message keeps its place.
            if queue.frames.get(position).is_some_and(|frame| frame.kind != Kind::StreamData) {
                for message in frames.iter().filter(|frame| frame.kind == Kind::StreamData) {
                    self.queued(TrafficClass::of(message)).remove(message);
                }
                frames.retain(|frame| frame.kind != Kind::StreamData);
                self.later.insert(id, frames);
                return false;
            }
            is_begun = position == 0 && std::mem::take(&mut queue.is_begun);
            queue.frames.remove(position).into_iter().for_each(|frame| frames.push_front(frame));
        }
        for frame in frames {
            self.queued(TrafficClass::of(&frame)).remove(&frame);
            if frame.kind != Kind::StreamData {
                self.push(frame);
            }
        }
        is_begun
    }

    const fn queued(&mut self, class: TrafficClass) -> &mut Queued {
        match class {
            TrafficClass::Calls => &mut self.calls,
            TrafficClass::RaftStreams => &mut self.raft_streams,
            TrafficClass::OtherStreams => &mut self.other_streams,
        }
    }

    fn enqueue(&mut self, frame: Frame) {
        let queue = self.queues.get_mut(queue_of(TrafficClass::of(&frame), frame.payload.len()));
        queue.expect("every frame has a queue").frames.push_back(frame);
    }
}

/// The bytes that a connection writes at once. A control frame waits for them, so they follow the speed
/// of the link.
#[derive(Debug)]
pub(super) struct BatchSize(usize);

impl Default for BatchSize {
    fn default() -> Self {
        Self(PEER_WRITE_BATCH_BYTES_MIN)
    }
}

impl BatchSize {
    pub(super) const fn bytes(&self) -> usize {
        self.0
    }

    /// Records how long the socket took to accept a batch.
    pub(super) fn record(&mut self, bytes: usize, took: Duration) {
        if took > PEER_WRITE_SLOW {
            self.0 = (self.0 / 4).max(PEER_WRITE_BATCH_BYTES_MIN);
        } else if bytes >= self.0 && took < PEER_WRITE_SLOW / 4 {
            self.0 = (self.0 * 2).min(PEER_WRITE_BATCH_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use proptest::prelude::*;

    use super::*;
    use crate::frame::FrameReader;
    use crate::{Backlog, Channel, Priority};

    const TURN: usize = PEER_WRITE_BATCH_BYTES_MIN;

    fn frame(kind: Kind, id: u64, bytes: usize, fill: u8) -> Frame {
        // Odd streams are Raft's.
        let channel = Channel(u8::from(id % 2 == 1));
        Frame { channel, ..Frame::with(kind, Priority::Data, id, Bytes::from(vec![fill; bytes])) }
    }

    async fn read(wire: &[u8]) -> Vec<Frame> {
        let (mut reader, mut frames) = (FrameReader::new(wire, &[]), Vec::new());
        reader.join_parts(Backlog::default());
        while let Some(frame) = reader.next().await.unwrap() {
            frames.push(frame);
        }
        frames
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// A step is an event, a stream and a length.
        #[test]
        fn each_stream_arrives_in_order_without_gaps(steps in proptest::collection::vec(
            (0..12u8, 1..5u64, prop_oneof![0..100usize, TURN - 1..3 * TURN, Just(300_000)]),
            0..60,
        )) {
            let (mut queues, mut wire) = (DataQueues::default(), BytesMut::new());
            let (mut sent, mut dropped) = (Vec::new(), Vec::new());
            for (number, (event, id, bytes)) in (0u8..).zip(steps) {
                let next = match event {
                    0..=3 if !dropped.contains(&id) => frame(Kind::StreamData, id, bytes, number),
                    4 => frame(Kind::Answer, 100 + u64::from(number), bytes, number),
                    5 => frame(Kind::StreamStop, id, 0, 0),
                    6 => {
                        if queues.drop_messages(id) {
                            Frame::bare(Kind::Part, Priority::Control, id).put(&mut wire);
                        }
                        dropped.push(id);
                        continue;
                    }
                    _ => {
                        queues.pop(TURN, true, |_| true).inspect(|frame| frame.put(&mut wire));
                        continue;
                    }
                };
                sent.push(next.clone());
                queues.push(next);
            }
            while let Some(frame) = queues.pop(TURN, true, |_| true) {
                frame.put(&mut wire);
            }
            let frames = [queues.calls, queues.raft_streams, queues.other_streams].map(|class| class.frames);
            prop_assert_eq!((frames, queues.later.len()), ([0; 3], 0));
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let arrived = runtime.block_on(read(&wire));
            for Frame { id, kind, .. } in &sent {
                let is_alike = |frame: &&Frame| frame.id == *id && frame.kind == *kind;
                let [sent, arrived] =
                    [&sent, &arrived].map(|all| all.iter().filter(is_alike).collect::<Vec<_>>());
                let may_end_early = *kind == Kind::StreamData && dropped.contains(id);
                prop_assert!(sent == arrived || may_end_early && sent.starts_with(&arrived));
            }
        }
    }

    #[test]
    fn batches_follow_the_speed_of_the_link() {
        let mut size = BatchSize::default();
        size.record(100, Duration::ZERO);
        assert_eq!(size.bytes(), TURN, "a short write says nothing about the link");
        (0..4).for_each(|_| size.record(size.bytes(), Duration::ZERO));
        assert_eq!(size.bytes(), PEER_WRITE_BATCH_BYTES);
        (0..2).for_each(|_| size.record(size.bytes(), PEER_WRITE_SLOW * 2));
        assert_eq!(size.bytes(), TURN);
    }
}
