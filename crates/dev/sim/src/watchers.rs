//! Watch clients. After a disconnect they resume from the next revision they need.

use bytes::Bytes;
use mvcc::EventKind;
use mvcc::watch::{Kind, StreamId, WatchHub, WatchOutput, WatchSpec};
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::ledger::Ledger;
use crate::model::Change;

/// Start of a watched range. Each read counts as a read of this prefix.
const PREFIX: &[u8] = b"b";

/// A watcher with its own stream.
struct Watcher {
    key: Bytes,
    end: Bytes,
    /// The revision it resumes from.
    next: i64,
    /// The member to which it is connected.
    member: Option<u64>,
}

/// All watchers. They outlive the members' processes.
pub(crate) struct Watchers {
    all: Vec<Watcher>,
    /// Events received.
    pub events: u64,
    /// Number of watchers cancelled because their start revision was compacted.
    pub compacted: u64,
}

impl Watchers {
    pub fn new() -> Watchers {
        let watcher = |key: &'static [u8], end: &'static [u8]| Watcher {
            key: Bytes::from_static(key),
            end: Bytes::from_static(end),
            next: 1,
            member: None,
        };
        let all = vec![watcher(&[0], &[0]), watcher(PREFIX, b"e"), watcher(b"c", b"")];
        Watchers { all, events: 0, compacted: 0 }
    }

    /// Returns the streams, one per watcher.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> + use<> {
        (1..=self.all.len() as u64).map(StreamId)
    }

    /// Returns the streams of the watchers that are not connected to a member.
    pub fn disconnected(&self) -> Vec<StreamId> {
        self.streams().filter(|stream| self.all[stream.0 as usize - 1].member.is_none()).collect()
    }

    /// Disconnects all watchers of a member that has stopped.
    pub fn disconnect_all(&mut self, member: u64) {
        self.all.iter_mut().filter(|watcher| watcher.member == Some(member)).for_each(|w| w.member = None);
    }

    /// Disconnects a watcher from `member`. Returns false if it is not connected to that member.
    pub fn disconnect(&mut self, stream: StreamId, member: u64) -> bool {
        self.all[stream.0 as usize - 1].member.take_if(|connected| *connected == member).is_some()
    }

    /// Connects a watcher to a member.
    pub fn connect(
        &mut self,
        stream: StreamId,
        member: u64,
        hub: &mut WatchHub,
        revision: i64,
    ) -> Result<(), String> {
        let watcher = &mut self.all[stream.0 as usize - 1];
        watcher.member = Some(member);
        let spec = WatchSpec {
            id: stream.0 as i64,
            key: watcher.key.clone(),
            end: watcher.end.clone(),
            start_revision: watcher.next,
            progress_notify: true,
            ..WatchSpec::default()
        };
        hub.add(stream, spec, revision)
            .map(drop)
            .map_err(|refusal| format!("the watch request was rejected: {refusal:?}"))
    }

    /// Compares a watch response with the ledger.
    pub fn receive(
        &mut self,
        output: WatchOutput,
        member: u64,
        hub: &mut WatchHub,
        revision: i64,
        ledger: &Ledger,
    ) -> Result<(), String> {
        if !output.others.is_empty() {
            return Err("a stream with one watcher received an output for several".into());
        }

        let at = output.watch_id as usize - 1;
        let watcher = &mut self.all[at];
        if watcher.member != Some(member) {
            return Err(format!(
                "watcher {at} received events from member {member}, to which it is not connected"
            ));
        }

        match output.kind {
            Kind::Created => Ok(()),
            Kind::Events { events, .. } => {
                let mut got = Vec::with_capacity(events.len());
                for event in events.iter() {
                    let kv = KeyValue::decode(event.record.clone()).map_err(|error| error.to_string())?;
                    let new_kv = (event.kind == EventKind::Put).then_some(kv);
                    got.push(Change { revision: event.mod_revision, key: event.key.clone(), kv: new_kv });
                }

                let last = got.last().map_or(0, |change| change.revision);
                // A client may resume after the revision of the header.
                let expected: Vec<&Change> =
                    watcher.expected_changes(ledger).take_while(|c| c.revision <= output.revision).collect();
                if !got.iter().eq(expected.iter().copied()) {
                    let next = watcher.next;
                    return Err(format!(
                        "watcher {at} at revision {next} received\n  {got:?}\nexpected\n  {expected:?}"
                    ));
                }

                self.events += got.len() as u64;
                watcher.next = last + 1;
                Ok(())
            }
            Kind::Progress => {
                let overtaken =
                    watcher.expected_changes(ledger).find(|change| change.revision <= output.revision);
                if overtaken.is_some() || output.revision > revision || output.revision < watcher.next - 1 {
                    let next = watcher.next;
                    let told = output.revision;
                    return Err(format!(
                        "watcher {at} at revision {next} got progress {told}, before {overtaken:?}"
                    ));
                }
                watcher.next = output.revision + 1;
                Ok(())
            }
            Kind::Compacted { compact_revision } => {
                if watcher.next >= compact_revision || compact_revision > ledger.latest_model().compacted {
                    let next = watcher.next;
                    return Err(format!(
                        "watcher {at} at revision {next} was cancelled with compact revision {compact_revision}"
                    ));
                }

                watcher.next = compact_revision;
                self.compacted += 1;
                let stream = StreamId(at as u64 + 1);
                hub.drop_stream(stream);
                self.connect(stream, member, hub, revision)
            }
            other => Err(format!("watcher {at} got {other:?}")),
        }
    }

    /// Checks that every watcher has received all events.
    pub fn check_complete(&self, ledger: &Ledger) -> Result<(), String> {
        for (at, watcher) in self.all.iter().enumerate() {
            if let Some(missing) = watcher.expected_changes(ledger).next() {
                return Err(format!("watcher {at} did not receive {missing:?}"));
            }
        }
        Ok(())
    }
}

impl Watcher {
    fn expected_changes<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a Change> {
        let wanted = |key: &Bytes| match &self.end[..] {
            [] => *key == self.key,
            [0] => *key >= self.key,
            end => *key >= self.key && key[..] < *end,
        };
        ledger.changes.iter().filter(move |change| change.revision >= self.next && wanted(&change.key))
    }
}
