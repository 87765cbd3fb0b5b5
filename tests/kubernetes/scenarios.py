"""What happens to an installation of the chart. Each scenario has a namespace of its own."""

import json
import re
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

from release import CHART, Release
from support import TIMEOUT_S, WORK, Json, failure_of, issue_certificate, run, wait_until

Scenario = Callable[[Release], None]

MANIFEST = Path("packaging/kubernetes/roost-automatic.yaml")
RELEASED_MANIFEST = Path("packaging/kubernetes/roost.yaml")
# Shorter waits than the defaults, for the scenarios that change the size of the cluster.
FAST = ("config.membership.demote_after_ms=10000", "config.membership.promote_after_ms=500")


def install(release: Release, *values: str, replicas: int = 3) -> None:
    release.deploy(f"replicas={replicas}", *values)
    release.wait_for_voters(replicas)


def wait_for_rollout(release: Release) -> None:
    release.kubectl("rollout", "status", "statefulset/roost", f"--timeout={TIMEOUT_S}s")


def rejection_of(request: Callable[[], object]) -> str:
    """Returns the error of a request, or an empty string if it succeeds."""
    try:
        request()
    except OSError as error:
        return str(error)
    return ""


def create(release: Release, version: str, kind: str, name: str, spec: Json) -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
    release.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))


def define_resource(release: Release, group: str, kind: str) -> None:
    """Defines an operator's custom resource, without its schema."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    create(release, "apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec)
    wait_until(f"{kind} is served", lambda: plural.encode() in release.api.request("GET", f"/apis/{group}/v1"))


def spec_of(release: Release, kind: str) -> Json:
    return json.loads(release.kubectl("get", kind, "roost", "-o", "json"))["spec"]


def invalid_values_are_rejected_by_name(_: Release) -> None:
    run("helm", "lint", "--strict", CHART)
    for value, expected in [
        ("replicas=1", "replicas"),
        ("replicaCount=5", "replicaCount"),
        ("protocols.zk.enabled=true", "zk"),
        ("backup.enabled=true", "backup.claimName"),
        ("restore.file=latest", "backup.claimName"),
        ("tls.certManager.enabled=true", "issuerRef.name"),
    ]:
        message = failure_of("helm", "template", "roost", CHART, "--set", value)
        assert expected in message, message


def a_secured_cluster_forms_upgrades_and_replaces_a_volume(release: Release) -> None:
    install(release)
    assert release.cluster()["mode"] == "strict"
    assert "status 401" in rejection_of(lambda: release.request("POST", "/v1/znodes/open", token=""))

    old_pods = [release.pod(ordinal) for ordinal in range(3)]
    with release.writing():
        release.deploy("image.tag=next")
        wait_for_rollout(release)
        release.wait_for_voters(3)
    assert [pod.exit_codes for pod in old_pods] == [[0], [0], [0]]

    old_voters = release.voters()
    bystanders = [release.pod(1), release.pod(2)]
    with release.writing():
        release.lose_volumes(0, flags=())
        wait_until("the new node votes", lambda: release.voters().keys() - old_voters.keys())
        release.wait_for_voters(3)
    assert not any(pod.exit_codes for pod in bystanders), "a healthy pod was restarted"

    advice = release.kubectl("exec", "roost-0", "--", "sh", "-c", "roost doctor || true")
    assert "backup.enabled" in advice, advice
    for text in [advice, *(pod.log() for pod in release.history())]:
        assert not re.search("sudo |journalctl|systemctl|chmod ", text), text


def reinstalling_never_creates_an_empty_registry(release: Release) -> None:
    install(release, "shutdown.drainSeconds=0", "shutdown.waitSeconds=1")
    cluster_id = release.cluster()["cluster_id"]
    with release.writing(may_fail=True):
        release.uninstall()
        install(release, "shutdown.drainSeconds=0", "shutdown.waitSeconds=1")
    assert release.cluster()["cluster_id"] == cluster_id

    release.uninstall()
    release.kubectl("delete", "pvc", "--all")
    check_that_init_refuses(release)


def check_that_init_refuses(release: Release) -> None:
    earlier = release.history()
    release.deploy(wait=False)

    def has_refused() -> bool:
        jobs = [pod for pod in release.history() if "-init-" in pod.name and pod not in earlier]
        return any(pod.exit_codes == [1] and "restore" in pod.log() for pod in jobs)

    wait_until("the init Job refuses", has_refused)
    for ordinal in range(3):
        address = release.pod(ordinal).address
        assert "status 503" in rejection_of(partial(release.request, "GET", "/readyz", address=address))


def scaling_fails_no_write(release: Release) -> None:
    install(release, *FAST)
    with release.writing():
        install(release, replicas=5)
        install(release, replicas=3)

        # With five voters left in the membership, this restart would stop all writes.
        release.restart(1)
        install(release, replicas=5)


def cached_dns_responses_fail_no_write(release: Release) -> None:
    # CoreDNS is often configured like this.
    release.kubelet.network.cache_s = 30
    install(release)
    with release.writing():
        release.deploy("image.tag=next")
        wait_for_rollout(release)
        release.lose_volumes(0, flags=())
        release.wait_for_voters(3)


def an_invalid_setting_stops_only_one_pod(release: Release) -> None:
    install(release)
    with release.writing():
        release.deploy("config.raft.typo=1", wait=False)
        wait_until("the log names the key", lambda: "raft.typo" in release.pod(2).log())
        install(release, "config.raft.typo=null")


def shrinking_during_an_upgrade_fails_no_write(release: Release) -> None:
    install(release, replicas=5)
    with release.writing():
        release.deploy("replicas=3", "image.tag=next")
        wait_for_rollout(release)
        release.wait_for_voters(3)


def a_removed_node_rejoins_after_a_scale_up(release: Release) -> None:
    install(release, *FAST, replicas=5)
    removed = {node for node, pod in release.voters().items() if pod in ("roost-3", "roost-4")}
    with release.writing():
        install(release, replicas=3)
        wait_until("both pods are gone", lambda: release.pod(3).exit_codes and release.pod(4).exit_codes)
        for node in removed:
            release.roost("leave", "--node", str(node), "--force")
        install(release, replicas=5)

    assert not removed & release.voters().keys()
    assert not release.pod(3).exit_codes and not release.pod(4).exit_codes, "a container has crashed"


def pods_that_are_deleted_together_keep_the_quorum(release: Release) -> None:
    install(release)
    with release.writing():
        release.restart(0, 1)
        release.wait_for_voters(3)


def a_pod_that_is_cut_off_leaves_the_service(release: Release) -> None:
    install(release)
    release.write()
    leader = release.voters()[release.cluster()["leader"]]
    address = release.pod(int(leader.removeprefix("roost-"))).address

    nft = ["nsenter", f"--net=/run/netns/{address}", "nft"]
    rules = "type filter hook input priority 0; tcp dport 7081 drop; tcp sport 7081 drop;"
    run(*nft, f"add table ip cut; add chain ip cut input {{ {rules} }}")
    wait_until("the pod leaves the Service", lambda: address not in release.endpoints())

    with release.writing():
        assert address in release.endpoints("roost-stale")
        release.request("GET", "/v1/znodes/write-0?consistency=stale", address=address)
        run(*nft, "delete table ip cut")
        release.wait_for_voters(3)


def cert_manager_can_change_the_ca_of_a_server_only_certificate(release: Release) -> None:
    define_resource(release, "cert-manager.io", "Certificate")
    release.deploy("tls.certManager.enabled=true", "tls.certManager.issuerRef.name=ca", wait=False)
    certificate = spec_of(release, "certificate")
    release.tls_secret = certificate["secretName"]

    def issue() -> None:
        directory = WORK / "issued"
        issue_certificate(directory, [f"DNS:{name}" for name in certificate["dnsNames"]])
        files = [f"--from-file={directory / name}" for name in ["tls.crt", "tls.key", "ca.crt"]]
        flags = ["--dry-run=client", "--output=json"]
        secret = release.kubectl("create", "secret", "generic", release.tls_secret, *files, *flags)
        release.kubectl("apply", "-f", "-", stdin=secret)

    issue()
    release.wait_for_voters(3)

    issue()
    wait_until("the nodes reload", lambda: all("reloaded the TLS" in release.pod(index).log() for index in range(3)))
    with release.writing():
        release.restart(1)
        release.wait_for_voters(3)


def two_lost_volumes_need_a_recovery(release: Release) -> None:
    install(release)
    cluster_id = release.cluster()["cluster_id"]

    # The survivor may lack the last writes, but not those that it has served.
    with release.writing(may_fail=True, may_be_lost=True):
        served = set(release.acknowledged) - release.missing_writes()
        release.lose_volumes(1, 2)
        wait_until("no pod is ready", lambda: not release.endpoints())
        release.request("GET", "/v1/znodes/write-0?consistency=stale", address=release.pod(0).address)

        release.kubectl("exec", "roost-0", "--", "roost", "recover", "--config", "/run/roost/node.toml", "--force")
        release.wait_for_voters(3)

    assert served and not served & release.missing_writes()
    assert release.cluster()["cluster_id"] != cluster_id
    release.deploy()


def three_lost_volumes_are_restored_from_a_scheduled_backup(release: Release) -> None:
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    create(release, "v1", "PersistentVolumeClaim", "backups", claim)
    recipient = run("roost", "backup", "key", WORK / "identity").strip()
    release.kubectl("create", "secret", "generic", "backup-key", f"--from-file={WORK}/identity")
    install(release, "backup.enabled=true", "backup.claimName=backups", "backup.keep=1",
            f"backup.encryptTo={{{recipient}}}")

    # The restore has to work with the current password, not only with the first one.
    login = release.roost("access", "user", "admin", "--new-password", "--keep-old", "1h").strip()
    release.kubectl("patch", "secret", "roost", "-p", json.dumps({"stringData": {"login": login}}))
    release.deploy()

    with release.writing(may_fail=True, may_be_lost=True):
        for job in ["first", "second"]:
            saved = set(release.acknowledged)
            release.kubectl("create", "job", job, "--from=cronjob/roost-backup")
            release.kubectl("wait", f"job/{job}", "--for=condition=complete", f"--timeout={TIMEOUT_S}s")
        assert len(list(WORK.glob("claims/*/roost/*.backup"))) == 1

        release.lose_volumes(0, 1, 2)
        check_that_init_refuses(release)

        # Restore as in a new namespace, where there is no record.
        release.uninstall()
        release.kubectl("delete", "configmap", "roost-record")
        install(release, "backup.claimName=backups", "restore.file=latest", "restore.identitySecret=backup-key")

    assert saved and not saved & release.missing_writes()
    assert release.api.get("configmaps", release.namespace, "roost-record")

    # An upgrade that still asks for the restore leaves the running cluster alone.
    release.deploy()
    assert release.acknowledged[-1] not in release.missing_writes()


def a_client_cannot_fill_the_volumes(release: Release) -> None:
    install(release, "storage.size=256Mi")
    for number in range(512):
        if rejection := rejection_of(partial(release.request, "POST", f"/v1/znodes/large-{number}", b"x" * 500_000)):
            break
    assert "quota_exceeded" in rejection, rejection

    release.restart(1)
    release.wait_for_voters(3)
    for deleted in range(number):
        release.request("DELETE", f"/v1/znodes/large-{deleted}")
    wait_until("writes succeed again", lambda: not rejection_of(release.write))
    assert not any(release.pod(ordinal).exit_codes for ordinal in range(3)), "a container has crashed"


def every_switch_works(release: Release) -> None:
    for kind in ["PodMonitor", "PrometheusRule"]:
        define_resource(release, "monitoring.coreos.com", kind)
    protocols = [f"protocols.{name}.enabled=true" for name in ["etcd", "consul", "eureka", "nacos", "dns", "xds"]]
    install(release, *protocols, "monitoring.podMonitor=true", "monitoring.alerts=true", "spread.zones=required",
            "mode=protective", "config.raft.snapshot_log_bytes=33554432")
    assert release.cluster()["mode"] == "protective"

    ports = {port["port"] for port in spec_of(release, "service")["ports"]}
    assert ports == {8081, 2181, 2379, 8500, 8761, 8848, 9848, 8600, 18000}, ports
    for port in ports:
        socket.create_connection((release.pod(0).address, port)).close()

    [endpoint] = spec_of(release, "podmonitor")["podMetricsEndpoints"]
    token = release.secret(**endpoint["authorization"]["credentials"])
    assert b"roost_cluster_info" in release.request("GET", "/metrics", token=token)
    assert "RoostNoQuorum" in json.dumps(spec_of(release, "prometheusrule"))

    def evict(pod: str) -> bytes:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return release.api.request("POST", f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction", eviction)

    wait_until("the first eviction is allowed", lambda: evict("roost-2"))
    assert "disruption budget" in rejection_of(lambda: evict("roost-1"))


def the_plain_manifest_forms_a_cluster(release: Release) -> None:
    release.kubectl("apply", "-f", str(MANIFEST))
    release.wait_for_voters(3)
    release.write()


def the_released_manifest_upgrades_in_place(release: Release) -> None:
    # Install version 0.6.0 as its manual describes.
    release.namespace = "default"
    files = WORK / "cluster"
    host = "roost-0.roost-nodes.default.svc"
    names = f"{host},*.roost-nodes.default.svc,roost,roost.default.svc,localhost"
    run(WORK / "images/released/roost", "prepare", "--dir", files, names)
    release.kubectl("create", "secret", "generic", "roost", f"--from-file={files / host}")
    manifest = RELEASED_MANIFEST.read_text().replace("&image roost", "&image roost:0.6.0")
    release.kubectl("apply", "-f", "-", stdin=manifest)
    wait_until("the pods run", lambda: len(release.endpoints("roost-nodes")) == 3)
    initialize = "export ROOST_AUTH=$(cat); until roost init; do sleep 1; done"
    release.kubectl("exec", "-i", "roost-0", "--", "sh", "-c", initialize, stdin=(files / "login").read_text())

    add_keys, apply, adopt = commands_in_manual("Upgrade from the manifest of version 0.6")
    run("bash", "-ec", f"cd {WORK}\n{add_keys}")
    wait_for_rollout(release)
    release.wait_for_voters(3)
    old_voters = release.voters()

    # The old pods have no preStop hook, so connections fail while they stop.
    with release.writing(may_fail=True):
        run("bash", "-ec", apply)
        release.wait_for_voters(3)
    assert release.voters() == old_voters
    wait_until("the cluster is recorded", lambda: release.api.get("configmaps", "default", "roost-record"))

    with release.writing():
        run("bash", "-ec", adopt)
        wait_for_rollout(release)
        release.lose_volumes(1, flags=())
        wait_until("the new node votes", lambda: release.voters().keys() - old_voters.keys())
        release.wait_for_voters(3)


def commands_in_manual(heading: str) -> list[str]:
    section = Path("docs/KUBERNETES.md").read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```bash\n(.*?)```", section, re.DOTALL)


QUICK: list[Scenario] = [
    invalid_values_are_rejected_by_name,
    a_secured_cluster_forms_upgrades_and_replaces_a_volume,
    reinstalling_never_creates_an_empty_registry,
]
LONG: list[Scenario] = [
    the_plain_manifest_forms_a_cluster,
    every_switch_works,
    scaling_fails_no_write,
    cached_dns_responses_fail_no_write,
    an_invalid_setting_stops_only_one_pod,
    shrinking_during_an_upgrade_fails_no_write,
    a_removed_node_rejoins_after_a_scale_up,
    pods_that_are_deleted_together_keep_the_quorum,
    a_pod_that_is_cut_off_leaves_the_service,
    cert_manager_can_change_the_ca_of_a_server_only_certificate,
    two_lost_volumes_need_a_recovery,
    three_lost_volumes_are_restored_from_a_scheduled_backup,
    a_client_cannot_fill_the_volumes,
    the_released_manifest_upgrades_in_place,
]
