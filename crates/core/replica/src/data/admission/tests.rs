//! Databases with the members that old releases of etcd leave behind.

use raft::{ConfChange, ConfChangeKind, ConfState, EntryKind, Index};

use super::*;
use crate::{Bootstrapped, Finding, OtherCluster};

fn members(voters: &[u64], learners: &[u64]) -> Members {
    let member = |&id: &u64| {
        (
            id,
            Member {
                id,
                is_learner: learners.contains(&id),
                peer_urls: vec![format!("http://m{id}:1")],
                ..Member::default()
            },
        )
    };
    Members { list: voters.iter().chain(learners).map(member).collect(), ..Members::default() }
}

fn snapshot(members: &Members) -> Snapshot {
    let (voters, learners) =
        (members.voters().map(MemberId).collect(), members.learners().map(MemberId).collect());
    let conf_state = ConfState { voters, learners, ..ConfState::default() };
    Snapshot { index: Index(10), conf_state, data: store::v2::encode(members), ..Snapshot::default() }
}

fn database(members: Members, is_legacy: bool) -> Inspection {
    Inspection { index: 10, term: 2, members, conf_state: None, is_legacy }
}

#[test]
fn roles_and_former_members_are_corrected() {
    let truth = members(&[1, 2], &[3]);
    for is_legacy in [false, true] {
        for stored in [members(&[1], &[2, 3]), members(&[1, 2, 3], &[]), members(&[1, 2, 9], &[3])] {
            // etcd 3.6 builds the v2 store from the false records.
            let snapshot = Snapshot { data: store::v2::encode(&stored), ..snapshot(&truth) };
            assert_eq!(Record::of(&snapshot).admit(&database(stored, is_legacy)), Ok(truth.clone()));
        }
    }
}

#[test]
fn only_etcd_3_5_may_lack_members_and_their_attributes() {
    let mut truth = members(&[1, 2], &[]);
    let first = truth.list.get_mut(&1).unwrap();
    (first.name, first.peer_urls, first.client_urls) =
        ("a".into(), vec!["http://new:1".into()], vec!["http://c:1".into()]);
    let admit = |is_legacy| {
        Record::of(&snapshot(&truth))
            .admit(&database(Members { removed: [2].into(), ..members(&[1], &[]) }, is_legacy))
    };
    assert_eq!(admit(true), Ok(truth.clone()));
    assert!(admit(false).unwrap_err().contains("lacks member 2"));
}

#[test]
fn impossible_snapshots_are_refused() {
    let (list, voters) = (members(&[1], &[2]), members(&[1, 2], &[]).conf_state());
    let (mut snapshot, intact) = (snapshot(&list), database(list, false));
    let refusal = |snapshot: &Snapshot, database| Record::of(snapshot).admit(&database).unwrap_err();
    assert!(refusal(&snapshot, Inspection { index: 9, ..intact.clone() }).contains("ends at entry 9"));
    assert!(
        refusal(&snapshot, Inspection { conf_state: Some(voters), ..intact.clone() })
            .contains("voter 2 for a learner")
    );
    assert!(Record::of(&snapshot).check_promotions(&intact, [2]).is_err());
    snapshot.conf_state.voters.push(MemberId(2));
    assert!(refusal(&snapshot, intact).contains("no member creates"));
}

#[test]
fn database_that_is_newer_than_its_snapshot_must_have_its_members() {
    let listed = members(&[1, 2], &[3]);
    let admit =
        |stored| Record::of(&snapshot(&listed)).admit(&Inspection { index: 11, ..database(stored, false) });
    assert_eq!(admit(listed.clone()), Ok(listed.clone()));
    for stored in [members(&[1, 2, 3], &[]), members(&[1, 2, 4], &[3])] {
        assert!(admit(stored).unwrap_err().contains("other members than its snapshot"));
    }
}

#[test]
fn changed_limit_of_learners_does_not_change_the_past() {
    let (before, after) = (members(&[1], &[2]), members(&[1], &[2, 3]));
    let change = ConfChange {
        id: 0,
        kind: ConfChangeKind::AddLearnerNode,
        node_id: MemberId(3),
        context: after.list[&3].to_json().into(),
    };
    let data = wal::codec::encode_conf_change(&change);
    let entries = [Entry { index: Index(11), kind: EntryKind::ConfChange, data, ..Entry::default() }];
    for (stored, learners_max) in [(&before, 5), (&after, 1)] {
        let record = Record { snapshot: &snapshot(&before), entries: &entries, learners_max };
        assert_eq!(
            record.members(&Inspection { index: 11, ..database(stored.clone(), false) }).as_ref(),
            Ok(stored)
        );
    }
}

#[test]
fn lists_of_others_ban_a_member_only_with_proof() {
    let list = |voters, learners| Vec::from_iter(members(voters, learners).list.into_values());
    let (alone, all) = (members(&[1], &[]), list(&[1, 2, 3], &[]));
    let judge = |has_same_id, own: &Members, bootstrapped, has_data| {
        Finding::of_other_cluster(
            &OtherCluster { has_same_id, has_leader: true, members: all.clone() },
            2,
            own,
            bootstrapped,
            has_data,
        )
    };
    let leaderless = OtherCluster { has_same_id: true, has_leader: false, members: all.clone() };
    for (bootstrapped, expected) in [(Bootstrapped::Alone, Some(Finding::Conflict)), (Bootstrapped::No, None)]
    {
        assert_eq!(Finding::of_other_cluster(&leaderless, 2, &alone, bootstrapped, false), expected);
    }
    assert_eq!(judge(true, &alone, Bootstrapped::Alone, true), Some(Finding::SecondCluster));
    assert_eq!(judge(false, &alone, Bootstrapped::Alone, false), Some(Finding::SecondCluster));
    assert_eq!(judge(false, &alone, Bootstrapped::Alone, true), Some(Finding::Conflict));
    assert_eq!(judge(true, &alone, Bootstrapped::No, false), Some(Finding::Conflict));
    assert_eq!(judge(true, &members(&[1, 4], &[]), Bootstrapped::Alone, true), Some(Finding::Conflict));
    assert_eq!(judge(true, &members(&[1], &[2]), Bootstrapped::Alone, false), None);
    assert_eq!(Finding::of_learners(&members(&[1, 2], &[3]), &[all.clone(), all.clone()]), None);
    let own = members(&[1], &[2, 3]);
    assert_eq!(Finding::of_learners(&own, &[all.clone(), all.clone()]), Some(Finding::FalseMembers));
    assert_eq!(Finding::of_learners(&own, &[all, list(&[1, 2], &[3])]), None);
}
