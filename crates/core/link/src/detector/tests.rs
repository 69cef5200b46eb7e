//! The verdicts of the detector, with a heartbeat interval of 100 ms and an election timeout of 1 s.

use super::*;

const KNOCK: Knock = Knock { timeout: ms(100) };
const START: Duration = Duration::from_secs(5);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn detector() -> Detector {
    Detector::new(ms(100), ms(1000), FIRST_PAUSE)
}

fn silent_for(silence_ms: u64) -> Observation {
    Observation {
        silence: ms(silence_ms),
        has_stream: true,
        incarnation: "1".into(),
        ..Observation::default()
    }
}

/// Lets the leader fall silent at `start`, and be heard again after `outage_ms`. Returns the last review.
fn outage(detector: &mut Detector, start: Duration, outage_ms: u64, elects: bool) -> Option<Review> {
    let mut suspicion = detector.judge_silence(start + ms(350), KNOCK, ms(100), &silent_for(350))?;
    (360..).step_by(20).find_map(|at_ms| {
        let leader = silent_for(if at_ms < outage_ms { at_ms } else { 0 });
        let review = detector.review(start + ms(at_ms), &mut suspicion, elects && at_ms > 400, &leader);
        matches!(review, Review::Over | Review::Needless(_)).then_some(review)
    })
}

#[test]
fn host_is_dialed_only_for_a_silent_balsa_leader_by_a_member_that_was_awake() {
    let go = Observation { incarnation: String::new(), ..silent_for(900) };
    let cases = [
        (silent_for(200), 0, Watch::Wait(ms(50))),
        (silent_for(250), 0, Watch::Knock(KNOCK)),
        (silent_for(250), 51, Watch::Wait(ms(250))),
        (Observation { round_trip: ms(150), ..silent_for(250) }, 0, Watch::Knock(Knock { timeout: ms(600) })),
        (Observation { has_stream: false, ..silent_for(900) }, 0, Watch::Wait(ms(250))),
        (go, 0, Watch::Wait(ms(250))),
    ];
    for (leader, lateness_ms, expected) in cases {
        assert_eq!(detector().watch(START, ms(lateness_ms), &leader), expected, "{leader:?}");
    }
}

#[test]
fn unanswered_knock_is_no_evidence_if_bytes_arrive_or_this_member_was_paused() {
    let suspects = |elapsed_ms, silence_ms| {
        detector().judge_silence(START, KNOCK, ms(elapsed_ms), &silent_for(silence_ms)).is_some()
    };
    assert_eq!([suspects(100, 350), suspects(100, 90), suspects(151, 401)], [true, false, false]);
}

#[test]
fn refused_port_is_evidence_only_if_the_streams_in_both_directions_have_ended() {
    for (has_stream, reads_streams, expected) in
        [(false, false, true), (true, false, false), (false, true, false)]
    {
        let leader = Observation { has_stream, reads_streams, ..Observation::default() };
        assert_eq!(detector().judge_refusal(START, &leader).is_some(), expected);
    }
}

#[test]
fn only_a_needless_election_pauses_and_only_its_kind_of_evidence() {
    let mut detector = detector();
    assert_eq!(outage(&mut detector, START, 550, false), Some(Review::Over), "a blip at this follower");
    assert_eq!(
        outage(&mut detector, START, 1100, true),
        Some(Review::Over),
        "the timeout would have elected too"
    );
    assert_eq!(outage(&mut detector, START, 550, true), Some(Review::Needless(FIRST_PAUSE)));

    assert_eq!(outage(&mut detector, START + ms(2000), 550, true), None);
    assert!(detector.judge_refusal(START + ms(2000), &Observation::default()).is_some());
}

#[test]
fn leader_that_was_killed_or_has_restarted_was_gone() {
    let restarted = Observation { incarnation: "2".into(), ..silent_for(0) };
    let closed = Observation { has_stream: false, ..silent_for(0) };
    let cases = [
        (silent_for(0), silent_for(0), Review::Needless(FIRST_PAUSE)),
        (restarted.clone(), restarted.clone(), Review::Over),
        // These first bytes had waited in the kernel.
        (silent_for(0), closed.clone(), Review::Over),
        (silent_for(0), restarted, Review::Over),
    ];
    for (first, last, expected) in cases {
        let mut detector = detector();
        let mut suspicion = detector.judge_refusal(START, &closed).unwrap();
        assert_eq!(detector.review(START + ms(300), &mut suspicion, true, &first), Review::Wait);
        assert_eq!(detector.review(START + ms(1000), &mut suspicion, true, &last), expected);
    }
}

#[test]
fn leader_that_returns_in_its_own_term_ends_the_suspicion() {
    let mut detector = detector();
    let mut suspicion = detector.judge_silence(START, KNOCK, ms(100), &silent_for(350)).unwrap();
    assert_eq!(detector.review(START + ms(20), &mut suspicion, false, &silent_for(370)), Review::Campaign);
    assert_eq!(detector.review(START + ms(200), &mut suspicion, false, &silent_for(0)), Review::Over);
}

#[test]
fn pause_doubles_with_each_needless_election_and_halves_with_each_quiet_hour() {
    let mut detector = detector();
    let mut now = START;
    for (quiet_minutes, expected_minutes) in [(0, 10), (1, 20), (59, 40), (61, 40), (121, 20), (10_000, 10)] {
        now += Duration::from_mins(quiet_minutes);
        let pause = Duration::from_mins(expected_minutes);
        assert_eq!(outage(&mut detector, now, 550, true), Some(Review::Needless(pause)));
        now += pause + ms(2000);
    }
}
