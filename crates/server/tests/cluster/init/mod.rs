//! Runs the scripts in this folder, which operate clusters of `etcdutl init` on test hosts.

use std::path::Path;

use cluster::reference::{self, Release};
use cluster::{external, guide};

use harness::{balsa, etcdctl};

/// Runs a script after `hosts.sh`. `more_tools` are further programs on its path.
fn run(script: &str, more_tools: &[(&str, &Path)]) {
    for program in ["curl", "nsenter", "openssl"] {
        external::require_program(program);
    }
    let root = env!("CARGO_MANIFEST_DIR");
    let scripts = format!("{root}/tests/cluster/init");
    let script = format!("docs='{root}/../../docs'; . '{scripts}/hosts.sh'; . '{scripts}/{script}'");

    let dir = tempfile::tempdir().expect("a directory");
    let tools = [("etcd", &*balsa()), ("etcdctl", etcdctl()), ("etcdutl", &reference::etcdutl(etcdctl()))];
    let output = guide::run(&script, &[&tools[..], more_tools].concat(), dir.path());
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && out.ends_with("the script is complete\n"), "{out}\n{err}");
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn only_the_first_members_file_permits_a_bootstrap_and_bad_input_changes_nothing() {
    run("files.sh", &[]);
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn clients_get_users_and_each_step_to_a_new_ca_checks_the_previous_one() {
    run("clients.sh", &[]);
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn older_folder_gets_its_settings_limits_a_later_client_and_revokes_each_kind_of_name() {
    run("revocation.sh", &[]);
}

#[test]
#[ignore = "nightly: the last release in ETCD_RELEASES"]
fn nightly_folder_of_the_last_release_gets_its_settings_and_revokes_each_kind_of_name() {
    let release = Release::Balsa.find().expect("the last release");
    run("revocation.sh", &[("earlier-etcdutl", &release.etcdutl)]);
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn folder_without_a_members_file_works_and_is_converted_only_if_it_matches() {
    run("conversion.sh", &[]);
}

#[test]
#[ignore = "nightly: the last release in ETCD_RELEASES"]
fn nightly_folder_of_the_last_release_works_and_is_converted_only_if_it_matches() {
    let release = Release::Balsa.find().expect("the last release");
    run("conversion.sh", &[("earlier-etcdutl", &release.etcdutl)]);
}

#[test]
#[ignore = "nightly: kube-apiserver, and several minutes"]
fn nightly_manual_leads_an_api_server_through_a_new_ca_new_machines_and_a_lost_quorum() {
    external::require_program("kube-apiserver");
    run("manual.sh", &[]);
}
