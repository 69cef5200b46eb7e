"""The Secrets that the chart generates, from the first installation to the one after an uninstallation."""

import json

from . import checks
from .client import Client
from .release import Release
from .stage import Stage
from .support import Failure, eventually, require

NEW_PASSWORD = "changed-password"
# The installer has the role admin in one namespace, and no other rights.
AS_INSTALLER = "--kube-as-user=installer"


def read_secrets(release: Release) -> dict[str, dict[str, str]]:
    secrets = release.get("secrets?labelSelector=app.kubernetes.io/name=balsa")["items"]
    return {secret["metadata"]["name"]: secret["data"] for secret in secrets}


def check_refused(release: Release, command: str, advice: str) -> None:
    try:
        release.shell(command)
    except Failure as failure:
        require(advice in str(failure), f"the refusal does not mention '{advice}': {failure}")
    else:
        raise Failure(f"Helm has accepted: {command}")


def trial(stage: Stage) -> None:
    """Follows the chart's README in a namespace that does not exist yet."""
    release = stage.release(creates_namespace=False)
    (release.directory / "values.json").write_text(json.dumps(release.values))
    install = 'helm install balsa "$CHART" -f values.json'
    change = f'helm upgrade balsa "$CHART" {AS_INSTALLER} --reset-then-reuse-values --set'

    with stage.step("install", release):
        notes = release.shell(f"{install} --create-namespace --wait")
        release.shell("kubectl exec balsa-0 -- etcdctl put greeting hello")
        release.client.password = release.shell(next(line for line in notes.splitlines() if "data.password" in line))
        checks.wait_serving(release)
        members = release.client.call(release.pods()[0].address, "cluster/member/list", {})["members"]
        require(all(member["peerURLs"][0].startswith("https:") for member in members), f"a peer lacks TLS: {members}")
        with_token = Client(token=release.client.token)

    with stage.step("tls-for-clients", release):
        release.shell("kubectl create rolebinding installer --clusterrole=admin --user=installer")
        first_secrets = read_secrets(release)
        pods = release.pods()
        release.shell(f"{change} tls.enabled=true")
        release.trust_generated_ca()
        release.start_writer()
        checks.wait_restarted(release, pods)
        require(read_secrets(release).items() > first_secrets.items(), "the upgrade has changed a Secret")

        with_token.tls = release.client.tls
        with_token.tls_name = release.client.tls_name
        require(with_token.has_key(release.pods()[0].address, "greeting"), "the first key is lost")
        check_refused(release, 'helm upgrade balsa "$CHART" -f values.json', "tls.enabled=false")

    with stage.step("change-password", release):
        release.shell(f"echo {NEW_PASSWORD} | kubectl exec -i balsa-0 -- etcdctl user passwd root --interactive=false")
        release.shell(f"""kubectl patch secret balsa-root -p '{{"stringData": {{"password": "{NEW_PASSWORD}"}}}}'""")
        release.client.password = NEW_PASSWORD
        release.start_writer()
        secrets = read_secrets(release)

    with stage.step("rollbacks", release):
        for revision in (1, 2):
            release.shell(f"helm rollback balsa {revision} {AS_INSTALLER}")
            require(read_secrets(release) == secrets, f"the rollback to revision {revision} has changed a Secret")

    with stage.step("reinstall", release):
        release.shell(f"helm uninstall balsa {AS_INSTALLER}")
        eventually(lambda: require(not release.pod_resources(), "the pods still exist"))
        release.shell(f"{install} {AS_INSTALLER} --set tls.enabled=true --wait")
        release.shell("kubectl exec balsa-0 -- etcdctl get greeting")
        checks.wait_serving(release)
        require(read_secrets(release) == secrets, "the installation has changed a Secret")

    with stage.step("lose-password", release):
        release.shell("kubectl delete secret balsa-root")
        check_refused(release, f"{change} replicaCount=3", "no longer exist: balsa-root")
        release.shell("helm uninstall balsa")
        check_refused(release, install, "missing: balsa-root")

    with stage.step("start-again", release):
        release.shell("kubectl delete pvc,secret -l app.kubernetes.io/name=balsa,app.kubernetes.io/instance=balsa")
        release.shell(f"{install} {AS_INSTALLER} --set replicaCount=1 --wait")
        release.shell("kubectl exec balsa-0 -- etcdctl put greeting hello")
