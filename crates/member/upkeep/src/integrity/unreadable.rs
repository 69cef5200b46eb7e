//! While a part of the database is unreadable, finds out which keys that costs, and whether clients have a better member.

use futures_util::future::join_all;
use replica::{Condition, DataStatus};
use tokio::time::sleep;

use super::{Integrity, POLL};

/// Runs until it is dropped.
pub async fn run(integrity: &Integrity) {
    tokio::join!(name_values(integrity), watch_peers(integrity));
}

fn is_unreadable(integrity: &Integrity) -> bool {
    integrity.engine.database().data_status().condition == Condition::Unreadable
}

/// Logs each damaged value once. Searches the database when damage appears, and again after each compaction.
async fn name_values(integrity: &Integrity) {
    let engine = &integrity.engine;
    let mut searched_compaction = None;
    let mut logged = Vec::new();
    loop {
        let values = engine.store().kv().damaged_values();
        for value in values.iter().filter(|value| !logged.contains(*value)) {
            logging::error!("found a damaged value", "reason" = store::describe_damaged_value(value));
        }
        logged = values;

        let compaction = is_unreadable(integrity).then(|| engine.store().compaction_done());
        if compaction.is_some() && compaction != searched_compaction {
            let kv = engine.store().kv().clone();
            let search = engine.background().run_for(None, &integrity.digests, move |caller| {
                kv.search_damaged_values(|| caller.is_canceled());
            });
            search.await;
        } else {
            sleep(POLL).await;
        }
        searched_compaction = compaction;
    }
}

async fn watch_peers(integrity: &Integrity) {
    loop {
        let has_intact_peer = !is_unreadable(integrity) || finds_intact_voter(integrity).await;
        integrity.engine.set_has_intact_peer(has_intact_peer);
        sleep(POLL).await;
    }
}

/// A member of Go etcd cannot tell, and counts as intact if it responds.
async fn finds_intact_voter(integrity: &Integrity) -> bool {
    let engine = &integrity.engine;
    let survey = integrity.survey().await;
    let members = engine.store().members();

    let mut silent = Vec::new();
    for voter in members.list.values().filter(|member| !member.is_learner && member.id != engine.id()) {
        match survey.statuses().find(|status| status.id == voter.id) {
            Some(status) if status.data_status.as_ref().is_some_and(DataStatus::is_damaged) => {}
            Some(_) => return true,
            None => silent.push(survey.is_go_etcd(&voter.peer_urls)),
        }
    }
    join_all(silent).await.contains(&Some(true))
}
