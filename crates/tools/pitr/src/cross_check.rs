//! Keeps the damage of a member's database out of a restore. A base copies such damage, but the log does not.

use backup::format::Base;
use backup::{Archive, Error, Span, Target};
use store::Digest;

use crate::{Event, Replay, Scratch};

/// A log within both limits is replayed within seconds. The bytes are compressed.
const SHORT_LOG_ENTRIES: u64 = 100_000;
const SHORT_LOG_BYTES: u64 = 64 << 20;

/// The state at the mark of a base, as an older base and its log give it.
struct Rebuilt<'a> {
    replay: Replay<'a>,
    digest: Digest,
    older_base: u64,
}

/// Restores the state at the mark of `base`. Takes it from an older base if `base` is damaged or contradicts the log.
pub(crate) fn open<'a>(
    archive: Archive<'a>,
    span: &'a Span,
    base: &Base,
    scratch: &Scratch,
    observer: &mut dyn FnMut(Event<'_>),
) -> Result<Replay<'a>, Error> {
    let mut replay = Replay::open(archive, span, base, scratch, observer)?;
    let digest = match replay.digest(base) {
        Ok(digest) if !is_worth_comparing(archive, span, base, &digest)? => return Ok(replay),
        Err(error) if !error.is_of_one_object() => return Err(error),
        digest => digest,
    };

    if older_bases(span, base).next().is_some() {
        // All replays use the same file.
        drop(replay);
        observer(Event::Comparing(base.number));
        let rebuilt = match rebuild(archive, span, base, scratch, observer) {
            // The database may once have been much larger than the one that is wanted.
            Err(error @ Error::Scratch(_)) if digest.is_ok() => {
                observer(Event::SkippedComparison(&error, base.number));
                None
            }
            rebuilt => rebuilt?,
        };
        if let Some(rebuilt) = rebuilt
            && let Err(problem) = digest.clone().and_then(|digest| compare(base, &digest, &rebuilt.digest))
        {
            observer(Event::ReplacedBase(&problem, rebuilt.older_base));
            return Ok(rebuilt.replay);
        }
        // Even an equal replay is discarded, because its file lacks the defragmentations and may exceed the quota.
        replay = Replay::open(archive, span, base, scratch, observer)?;
    }
    if let Err(problem) = &digest {
        observer(Event::KeptBase(problem));
    }
    Ok(replay)
}

/// Returns whether a base that seems intact justifies the replay of the whole log, which prolongs an outage.
fn is_worth_comparing(
    archive: Archive<'_>,
    span: &Span,
    base: &Base,
    digest: &Digest,
) -> Result<bool, Error> {
    // Members compare their databases before they publish a base.
    let is_alone = digest.voters.len() <= 1;
    let Some(oldest) = older_bases(span, base).next().filter(|_| is_alone) else { return Ok(false) };
    let logs = oldest.after.number + 1..=base.after.number;
    Ok(base.mark.index.saturating_sub(span.first.index) <= SHORT_LOG_ENTRIES
        && archive.log_bytes(span.timeline, logs)? <= SHORT_LOG_BYTES)
}

/// Fails if the `digest` of a base differs from the state that was `replayed` up to its mark.
pub(crate) fn compare(base: &Base, digest: &Digest, replayed: &Digest) -> Result<(), Error> {
    let parts = digest.differences(replayed);
    if parts.is_empty() {
        return Ok(());
    }
    Err(Error::damaged(
        base.name(),
        format!("differs in {} from the replay of an older base", parts.join(", ")),
    ))
}

fn older_bases<'a>(span: &'a Span, base: &Base) -> impl Iterator<Item = &'a Base> {
    span.bases.iter().filter(|older| older.number < base.number && older.mark.index <= base.mark.index)
}

/// Replays up to the mark of `base`. Begins with the oldest base that leads there, because later ones may share the damage.
fn rebuild<'a>(
    archive: Archive<'a>,
    span: &'a Span,
    base: &Base,
    scratch: &Scratch,
    observer: &mut dyn FnMut(Event<'_>),
) -> Result<Option<Rebuilt<'a>>, Error> {
    // These replays may be discarded, so their results must not pass for those of the restore.
    let observer = &mut |event: Event<'_>| {
        if !matches!(event, Event::Diverged(..) | Event::Changed(..)) {
            observer(event);
        }
    };

    // A replay that begins before this index would fail like the previous one.
    let mut index_min = 0;
    for older in older_bases(span, base) {
        if older.mark.index < index_min {
            continue;
        }
        let rebuilt = Replay::open(archive, span, older, scratch, observer).and_then(|mut replay| {
            replay.digest(older)?;
            if let Err(error) = replay.advance(Target::Index(base.mark.index), observer) {
                index_min = replay.mark().index;
                return Err(error);
            }
            // Clients have seen the results of the member, so this replay could lack acknowledged writes.
            if let Some(mark) = replay.missed_mark() {
                index_min = mark.index;
                let what =
                    format!("and its log do not lead to revision {} at index {}", mark.revision, mark.index);
                return Err(Error::damaged(older.name(), what));
            }
            Ok(Rebuilt { digest: replay.digest(older)?, replay, older_base: older.number })
        });
        match rebuilt {
            Ok(rebuilt) => return Ok(Some(rebuilt)),
            // An outage of the store must not change the result.
            Err(error) if !error.is_of_one_object() => return Err(error),
            Err(error) => observer(Event::SkippedBase(&error)),
        }
    }
    Ok(None)
}
