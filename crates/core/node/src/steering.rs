//! The table that decides where a call goes: from the condition of the member, the client and the call to an action
//! (docs/decisions/0043). A client that is not known to repeat calls waits, as with Go etcd, unless the data is wrong.

use crate::{Ailment, Sickness};

/// The library of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Client {
    /// etcd's Go client.
    Go,
    /// gRPC for Java, which jetcd uses.
    Java,
    /// One that says that it has another endpoint, as Balsa's does.
    WithAlternative,
    /// It may repeat nothing.
    Other,
}

/// What a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Call {
    /// A request that needs a quorum. If it `is_small`, it fits into a small packet.
    Request { is_small: bool, is_unary: bool },
    /// A request that requires a leader, while there is none.
    Leaderless,
    /// Likewise, a new stream of watches or renewals.
    LeaderlessStream { is_watch: bool },
    /// A stream of watches. With a token, the client logs in before it opens another, which a sick member cannot serve.
    Watch { has_token: bool },
    /// The renewal of a lease.
    Renewal { has_token: bool },
    /// A renewal that waits for the leader's answer. If the member `was_well`, it has fallen sick during the wait.
    WaitingRenewal { has_token: bool, was_well: bool },
    /// A renewal that the leader has not answered for two election timeouts.
    OverdueRenewal { has_token: bool },
    /// Another request that was admitted and waits. If it `has_steps`, such as a lock, one may have had an effect.
    Waiting { has_steps: bool },
    /// A request with which an operator examines a member that is starting.
    Inspection,
}

/// What a member does with a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Handle it as usual, so that it waits or fails as with Go etcd.
    Keep,
    /// Let it in although there is no leader. A stream may have been moved here, and ends as any open one.
    Admit,
    /// Send it away. If it comes back, the client has no other endpoint, so keep it.
    Move,
    /// Like `Move`, but send it away again after each part of its time. Equal requests are no proof of a repetition, and
    /// Go's client has attempts to spare.
    MoveInParts,
    /// Never serve it.
    Refuse,
}

/// Returns what a sick member does with a call.
#[rustfmt::skip]
#[must_use]
pub fn decide(sickness: Sickness, client: Client, call: Call) -> Action {
    use Action::{Admit, Keep, Move, MoveInParts, Refuse};
    use Ailment::{LargePackets, Link, Starting, WrongData};
    use Call::{Inspection, Leaderless, LeaderlessStream, OverdueRenewal, Renewal, Request, Waiting, WaitingRenewal, Watch};
    use Client::{Go, Java, Other};

    match (call, client, sickness.ailment, sickness.others_serve) {
        (_,                                    _,         WrongData,    _)     => Refuse,
        (Inspection,                           _,         _,            _)     => Admit,
        (_,                                    Other,     _,            _)     => Keep,
        (Waiting { has_steps: true },          _,         _,            _)     => Keep,
        (_,                                    Go,        Starting,     _)     => MoveInParts,
        (_,                                    _,         Starting,     _)     => Move,

        (Request { is_small: true, .. },       _,         LargePackets, _)     => Keep,
        (Request { is_unary: true, .. },       Go,        _,            true)  => MoveInParts,
        (Request { .. },                       _,         _,            _)     => Move,
        (Waiting { .. },                       _,         _,            true)  => Move,
        (Waiting { .. },                       _,         _,            false) => Keep,

        (Leaderless,                           _,         _,            true)  => Move,
        (LeaderlessStream { .. },              _,         _,            true)  => Admit,
        // Others may serve without saying so, and round robin can bring each new watch back here.
        (LeaderlessStream { is_watch: true },  Go,        _,            false) => Move,
        (Leaderless | LeaderlessStream { .. }, _,         _,            false) => Keep,

        (Watch { has_token: true },            Go | Java, _,            _)     => Keep,
        (Watch { .. },                         _,         LargePackets, _)     => Keep,
        (Watch { .. },                         _,         _,            true)  => Move,
        (Watch { .. },                         _,         _,            false) => Keep,

        // jetcd reports the end of the stream to the application.
        (Renewal { .. },                       Java,      _,            _)     => Keep,
        (Renewal { has_token: true },          Go,        _,            _)     => Keep,
        // A renewal needs only the link to the leader.
        (Renewal { .. },                       _,         Link,         _)     => Move,
        (Renewal { .. },                       _,         _,            _)     => Keep,

        // On a slow link, the lease can end before the others have answered. So it also moves when the sickness begins.
        (WaitingRenewal { was_well: false, .. }, _,       _,            false) => Keep,
        (WaitingRenewal { has_token, .. },     _,         _,            _)     => decide(sickness, client, Renewal { has_token }),

        // Small segments have not helped it. After other ailments, the answer may just be slow, and would be lost.
        (OverdueRenewal { has_token },         _, Link | LargePackets,  true)  => decide(Sickness { ailment: Link, ..sickness }, client, Renewal { has_token }),
        (OverdueRenewal { .. },                _,         _,            _)     => Keep,
    }
}

/// Returns whether a call moves if its member is cut off while others serve. If not, no later sickness moves it.
#[must_use]
pub fn can_move(client: Client, call: Call) -> bool {
    decide(Sickness { ailment: Ailment::Link, others_serve: true }, client, call) == Action::Move
}

/// What a client that is sent away should do with its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Connection {
    /// Give it up, and avoid this member.
    Leave,
    /// Open another one, so that a load balancer chooses again.
    Reopen,
    /// Keep it, because a load balancer may have no ready member.
    Keep,
}

/// Returns what becomes of the connection of a call that moves. While the fault `is_recent`, load balancers have not
/// noticed it.
#[must_use]
pub fn connection(sickness: Sickness, client: Client, call: Call, is_recent: bool) -> Connection {
    match (call, client, sickness.ailment) {
        _ if sickness.others_serve => Connection::Leave,
        // Only a failed connection makes gRPC for Java skip a member.
        (Call::Leaderless, Client::Java, Ailment::Starting) => Connection::Leave,
        (Call::Request { .. }, _, _) if is_recent => Connection::Reopen,
        _ => Connection::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calls() -> impl Iterator<Item = Call> {
        [false, true].into_iter().flat_map(|flag| {
            [
                Call::Request { is_small: flag, is_unary: true },
                Call::Request { is_small: flag, is_unary: false },
                Call::Leaderless,
                Call::LeaderlessStream { is_watch: flag },
                Call::Watch { has_token: flag },
                Call::Renewal { has_token: flag },
                Call::OverdueRenewal { has_token: flag },
                Call::WaitingRenewal { has_token: false, was_well: flag },
                Call::Waiting { has_steps: flag },
            ]
        })
    }

    #[test]
    fn waiting_calls_move_only_if_that_is_safe_and_may_help() {
        assert!(can_move(Client::Java, Call::Waiting { has_steps: false }));
        assert!(!can_move(Client::Go, Call::Waiting { has_steps: true }));
        for (was_well, action) in [(true, Action::Move), (false, Action::Keep)] {
            let call = Call::WaitingRenewal { has_token: false, was_well };
            assert_eq!(decide(Sickness::alone(Ailment::Link), Client::Go, call), action);
        }
    }

    #[test]
    fn only_wrong_data_is_refused_and_only_clients_that_repeat_are_moved() {
        use Ailment::*;
        for ailment in [Starting, WrongData, Log, Apply, Commit, LogRead, Behind, Link, LargePackets] {
            for (call, others_serve) in calls().flat_map(|call| [(call, false), (call, true)]) {
                let action = |client| decide(Sickness { ailment, others_serve }, client, call);
                for client in [Client::Go, Client::Java, Client::WithAlternative, Client::Other] {
                    assert_eq!(action(client) == Action::Refuse, ailment == WrongData);
                    assert!(action(client) != Action::MoveInParts || client == Client::Go);
                }
                assert!(ailment == WrongData || action(Client::Other) == Action::Keep);
            }
        }
    }

    #[test]
    fn overdue_renewal_moves_only_for_lost_packets_and_if_its_client_can_move() {
        let sick = |ailment, others_serve| Sickness { ailment, others_serve };
        let cases = [
            (sick(Ailment::LargePackets, true), Client::Go, false, Action::Move),
            (sick(Ailment::LargePackets, true), Client::Go, true, Action::Keep),
            (sick(Ailment::LargePackets, true), Client::Java, false, Action::Keep),
            (sick(Ailment::LargePackets, true), Client::Other, false, Action::Keep),
            (sick(Ailment::LargePackets, false), Client::Go, false, Action::Keep),
            (sick(Ailment::Behind, true), Client::Go, false, Action::Keep),
        ];
        for (sickness, client, has_token, expected) in cases {
            assert_eq!(
                decide(sickness, client, Call::OverdueRenewal { has_token }),
                expected,
                "{sickness:?} {client:?}"
            );
        }
    }
}
