//! The incidents of a drill. Each causes its accident, follows the printed advice, and checks that nothing is lost.
use super::kubernetes::Shell;
use super::{bystanders, disasters};
use crate::Result;

pub struct Incident {
    pub name: &'static str,
    pub stage: fn(&Shell<'_>) -> Result,
    /// Whether the incident itself stops the control plane. Bystanders must then work only afterwards.
    pub is_outage: bool,
}

const fn incident(name: &'static str, stage: fn(&Shell<'_>) -> Result) -> Incident {
    Incident { name, stage, is_outage: false }
}

const fn outage(name: &'static str, stage: fn(&Shell<'_>) -> Result) -> Incident {
    Incident { name, stage, is_outage: true }
}

pub static INCIDENTS: &[Incident] = &[
    incident("deleted-namespace", deleted_namespace),
    incident("reapplied-namespace", reapplied_namespace),
    incident("deleted-definition", deleted_definition),
    incident("bad-apply", bad_apply),
    incident("runaway", runaway),
    incident("revert-at-quota", revert_at_quota),
    incident("lost-share", lost_share),
    incident("rolling-restart", rolling_restart),
    outage("retired-key", retired_key),
    outage("expired-certificates", disasters::expired_certificates),
    outage("new-addresses", disasters::new_addresses),
    outage("lost-quorum", disasters::lost_quorum),
    outage("damaged-last-member", disasters::damaged_last_member),
];

pub const PAIRS: [&str; 5] = [
    "deleted-namespace+runaway",
    "bad-apply+lost-share",
    "reapplied-namespace+deleted-definition",
    "revert-at-quota+lost-share",
    "deleted-namespace+rolling-restart",
];

pub fn find(name: &str) -> Result<&'static Incident> {
    let known = Vec::from_iter(INCIDENTS.iter().map(|incident| incident.name)).join(", ");
    Ok(INCIDENTS
        .iter()
        .find(|incident| incident.name == name)
        .ok_or(format!("unknown incident {name:?}; choose from {known}"))?)
}

fn deleted_namespace(shell: &Shell<'_>) -> Result {
    shell.run("deploy Retain; kubectl -n $ns create job once --image=once; inventory > $ns.before")?;
    shell.run("kubectl delete namespace $ns; kubectl delete pv $(cd volumes; echo $ns-*)")?;
    shell.follow("etcdctl revert --kubernetes-namespace=$ns $backup", "before the largest deletion")?;
    shell.until("is_whole && ! kubectl -n $ns get job once").map(drop)
}

fn reapplied_namespace(shell: &Shell<'_>) -> Result {
    shell.run("deploy Delete; revision > $ns.revision; kubectl delete namespace $ns; deploy Delete; inventory > $ns.before")?;
    // The controller of volumes looks at all of them every 15 s.
    shell.run("etcdctl revert --kubernetes-namespace=$ns --rev=$(cat $ns.revision) $backup --overwrite --delete -y; sleep 20; is_whole").map(drop)
}

fn deleted_definition(shell: &Shell<'_>) -> Result {
    shell.run("kubectl create namespace $ns; widgets; kubectl delete crd widgets.$ns.test")?;
    shell.follow(
        "etcdctl revert /registry/apiextensions.k8s.io/customresourcedefinitions/widgets.$ns.test $backup",
        "before the largest deletion",
    )?;
    shell.until("kubectl get --raw /apis/$ns.test/v1/namespaces/$ns/widgets/a").map(drop)
}

fn bad_apply(shell: &Shell<'_>) -> Result {
    shell.run("deploy Delete; inventory > $ns.before; web bad; sleep 3")?;
    shell.follow("etcdctl revert --kubernetes-namespace=$ns $backup", "image by kubectl")?;
    shell.until("is_whole").map(drop)
}

fn runaway(shell: &Shell<'_>) -> Result {
    shell.run("kubectl create namespace $ns")?;
    let renew = |number: usize| bystanders::renew(&shell.name, &format!("{number:08}").repeat(25_000));
    let refusal = (0..300).find_map(|number| renew(number).err()).ok_or("the quota has refused nothing")?;
    if !refusal.to_string().contains("prefix quota exceeded") {
        return Err(refusal);
    }
    let report =
        shell.run("etcdctl top | grep -F /leases/$ns/drill; etcdctl diagnostic || true; sleep 15")?;
    let finding =
        report.split_once(&format!("**/{}/", shell.name)).ok_or("diagnostic does not name the namespace")?.1;
    shell.run(
        finding
            .split('`')
            .find(|part| part.contains("etcdctl compact"))
            .ok_or("diagnostic prints no command")?,
    )?;
    shell.until("kubectl -n $ns create configmap works --from-file=ca.pem").map(drop)
}

fn revert_at_quota(shell: &Shell<'_>) -> Result {
    shell.run("kubectl create namespace $ns; seq 140000 > $ns.data; for n in $(seq 20); do kubectl -n $ns create configmap c$n --from-file=$ns.data; done")?;
    shell.run("revision > $ns.revision; kubectl -n $ns delete configmap $(seq -f c%g 20)")?;
    shell.follow("etcdctl revert --kubernetes-namespace=$ns --rev=$(cat $ns.revision) -y", "To finish")?;
    shell.run("kubectl -n $ns get configmap $(seq -f c%g 20); kubectl delete namespace $ns").map(drop)
}

fn lost_share(shell: &Shell<'_>) -> Result {
    shell.run("mount --move share aside")?;
    let noticed = shell.until("etcdctl diagnostic --skip-hash | grep 'reports that the backup'");
    shell.run("sleep 10; mount --move aside share")?;
    noticed?;
    shell.until("! etcdctl diagnostic --skip-hash | grep 'reports that the backup'").map(drop)
}

fn rolling_restart(shell: &Shell<'_>) -> Result {
    (0..3).try_for_each(|at| {
        shell.kubernetes.cluster.lock().members[at].stop()?;
        disasters::start(&mut shell.kubernetes.cluster.lock(), at)?;
        shell.until("sleep 5; etcdctl endpoint health").map(drop)
    })
}

fn retired_key(shell: &Shell<'_>) -> Result {
    shell.run(
        "deploy Delete; revision > $ns.revision; kubectl -n $ns delete secret db; encrypt_with second first",
    )?;
    shell.kubernetes.restart_control_plane()?;
    shell.run("kubectl get secrets -A -o json | kubectl replace -f -; encrypt_with second")?;
    shell.run("etcdctl revert --kubernetes-namespace=$ns --rev=$(cat $ns.revision) $backup -y | grep -e --old-encodings")?;
    shell.kubernetes.restart_control_plane()
}
