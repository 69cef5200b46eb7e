//! The commands of the guides and runbooks, executed as written.

use std::path::Path;

use cluster::reference::{self, Reference};
use cluster::{external, guide, timers};

use super::fixture::{balsa, etcdctl, etcdutl};

const EXERCISES: &str = include_str!("../../../../docs/exercises.md");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

pub fn check(document: &str) {
    let dir = tempfile::tempdir().unwrap();
    let tools = [("etcd", &*balsa()), ("etcdctl", &*etcdctl()), ("etcdutl", etcdutl())];
    guide::check(document, &tools, dir.path());
}

/// Checks the outputs on a page in `docs`. The script of the same name in the folder `guide` stages what the page is
/// about on test hosts, and runs the page's commands. The script of a README has the name of its folder. `more_tools` are
/// further programs on the script's path.
fn follow(page: &str, more_tools: &[(&str, &Path)]) {
    for program in ["jq", "nsenter", "openssl"] {
        external::require_program(program);
    }
    let name = page.trim_end_matches("/README").rsplit('/').next().unwrap();
    let settings = String::from_iter(timers::settings().map(|(name, value)| format!("{name}: {value}\n")));
    let scripts = format!("{}/tests/tool/guide", env!("CARGO_MANIFEST_DIR"));
    let script = format!(
        "page='{REPOSITORY}/docs/{page}.md' settings='{settings}'
        . '{REPOSITORY}/crates/server/tests/cluster/init/hosts.sh'
        . '{scripts}/page.sh'
        . '{scripts}/{name}.sh'"
    );

    let dir = tempfile::tempdir().unwrap();
    let tools = [("etcd", &*balsa()), ("etcdctl", &*etcdctl()), ("etcdutl", etcdutl())];
    let output = guide::run(&script, &[&tools[..], more_tools].concat(), dir.path());
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && out.ends_with("the script is complete\n"), "{out}\n{err}");
}

macro_rules! pages {
    ($($test:ident: $page:literal,)*) => {$(
        #[test]
        #[ignore = "external: jq, openssl, user namespaces"]
        fn $test() {
            follow($page, &[]);
        }
    )*};
}

// Together these take minutes, so .ci/slow runs them.
pages! {
    nightly_backup_guide_shows_real_outputs: "backup",
    nightly_members_guide_shows_real_outputs: "members",
    nightly_monitoring_guide_shows_real_outputs: "monitoring",
    nightly_revert_guide_shows_real_outputs: "revert",
    nightly_runbook_brings_a_member_back: "runbooks/member-down",
    nightly_runbook_recovers_a_lost_quorum: "runbooks/lost-quorum",
    nightly_runbook_restores_lost_data: "runbooks/lost-data",
    nightly_runbook_brings_deleted_keys_back: "runbooks/deleted-keys",
    nightly_runbook_makes_space_in_a_full_database: "runbooks/database-full",
    nightly_runbook_starts_a_member_after_a_full_disk: "runbooks/disk-full",
    nightly_runbook_repairs_and_salvages_damaged_data: "runbooks/damaged-data",
    nightly_runbook_finds_who_causes_the_load: "runbooks/slow-cluster",
    nightly_runbook_renews_expired_certificates: "runbooks/expired-certificate",
    nightly_runbook_resumes_a_failing_backup: "runbooks/failing-backup",
    nightly_runbook_shows_why_a_member_waits: "runbooks/waiting-member",
    nightly_runbook_ends_a_split_brain: "runbooks/split-brain",
    nightly_api_server_guide_shows_real_outputs: "kube-apiserver",
    nightly_patroni_guide_shows_real_outputs: "patroni",
    nightly_chart_guide_shows_real_outputs: "../deploy/helm/balsa/README",
}

#[test]
#[ignore = "external: jq, openssl, user namespaces"]
fn nightly_page_on_tools_shows_real_outputs() {
    follow("tools", &[("benchmark", &*reference::benchmark(etcdutl()))]);
}

/// Go etcd 3.5 has the v2 API, and needs an emulated version.
fn follow_beside_go(page: &str) {
    let go = Reference::etcd_3_5_1(env!("CARGO_TARGET_TMPDIR"));
    follow(page, &[("go-etcd", &*go.etcd)]);
}

#[test]
#[ignore = "external: curl, Go etcd, jq, openssl, user namespaces"]
fn nightly_switching_guide_shows_real_outputs() {
    follow_beside_go("switching");
}

#[test]
#[ignore = "external: curl, Go etcd, jq, openssl, user namespaces"]
fn nightly_evaluation_guide_shows_real_outputs() {
    follow_beside_go("evaluate");
}

#[test]
#[ignore = "external: curl, Go etcd, jq, openssl, user namespaces"]
fn nightly_guide_for_data_in_the_chart_shows_real_outputs() {
    follow_beside_go("kubernetes-data");
}

#[test]
#[ignore = "external: curl, Go etcd, jq, openssl, user namespaces"]
fn nightly_bitnami_guide_shows_real_outputs() {
    follow_beside_go("../deploy/helm/bitnami/README");
}

#[test]
fn each_alert_leads_to_a_runbook_that_names_it() {
    let read = |path: &str| std::fs::read_to_string(Path::new(REPOSITORY).join(path)).unwrap();
    let rules = read("deploy/prometheus/alerts.yml");
    let index = read("docs/runbooks/README.md");

    for name in rules.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")) {
        let alert = format!("`{name}`");
        let row = index.lines().find(|row| row.contains(&alert));
        let link = row.and_then(|row| row.strip_suffix(") |")?.rsplit_once('('));
        let (_, page) = link.unwrap_or_else(|| panic!("add {alert} to docs/runbooks/README.md"));
        assert!(read(&format!("docs/runbooks/{page}")).contains(&alert), "{page} does not name {alert}");
    }
}

#[test]
#[ignore = "external: user namespaces"]
fn commands_of_the_backup_exercise_work_as_written() {
    check(&guide::exercise(EXERCISES, "Undo and restore"));
}

#[test]
#[ignore = "external: openssl, user namespaces"]
fn commands_of_the_recovery_exercise_work_as_written() {
    external::require_program("openssl");
    check(&guide::exercise(EXERCISES, "Recover"));
}
