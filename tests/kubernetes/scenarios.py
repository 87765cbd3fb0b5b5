"""What happens to an installation of the chart. Each scenario has a namespace of its own."""

import json
import re
import shutil
import signal
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

from consumers import APP_PORT, Consumer, ZooKeeperSession, calling, fetch, look_up_in_consul, look_up_in_dns
from kubeconfigs import the_mirror_accepts_the_kubeconfig_files_of_common_tools
from kubelet import Pod
from release import CHART, WAIT, Release
from support import (
    CHECKOUT,
    LATEST_VERSION,
    RELEASED_COMMITS,
    TIMEOUT_S,
    WORK,
    Json,
    failure_of,
    issue_certificate,
    run,
    wait_until,
)

Scenario = Callable[[Release], None]

MANIFEST = Path("packaging/kubernetes/roost-automatic.yaml")
RELEASED_MANIFEST = Path("packaging/kubernetes/roost.yaml")
MIRROR_MANUAL = "docs/operations/KUBERNETES_MIRROR.md"
UPGRADE_NOTES = "docs/reference/OPERATIONS_REFERENCE.md"
# Shorter waits than the defaults, for the scenarios that change the size of the cluster.
FAST = ("config.membership.demote_after_ms=10000", "config.membership.promote_after_ms=500")
# The settings that a new release got from the chart of version 0.9.0, and those that it gets today.
DEFAULTS_OF_0_9 = {"discovery.serve_stale = true", "zk.publish_addresses = false"}
DEFAULTS = DEFAULTS_OF_0_9 | {"zk.session_timeout_ms_min = 4000"}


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


def render(*values: str) -> str:
    return run("helm", "template", "roost", CHART, *[f"--set={value}" for value in values])


def defaults_in(manifest: str) -> set[str]:
    """Returns the lines of the nodes' configuration that have one of the keys in `DEFAULTS`."""
    keys = tuple(line.split()[0] for line in DEFAULTS)
    return {line for line in map(str.strip, manifest.splitlines()) if line.startswith(keys)}


def defaults_of(release: Release) -> set[str]:
    [container] = spec_of(release, "statefulset")["template"]["spec"]["containers"]
    return defaults_in(next(item["value"] for item in container["env"] if item["name"] == "SETTINGS"))


def released_chart(version: str) -> str:
    directory = WORK / f"released-{version}"
    directory.mkdir(exist_ok=True)

    # The test runs as root, and the clone may belong to another user.
    git = ["git", "-c", f"safe.directory={CHECKOUT}", "-C", CHECKOUT]
    run(*git, "archive", f"--output={directory}/chart.tar", RELEASED_COMMITS[version], CHART, "config/monitoring")
    run("tar", "-xf", directory / "chart.tar", "-C", directory)
    return str(directory / CHART)


def ports_of(release: Release, service: str) -> dict[str, Json]:
    ports = json.loads(release.kubectl("get", "service", service, "-o", "json"))["spec"]["ports"]
    return {port["name"]: port for port in ports}


def in_namespace(release: Release, script: str) -> str:
    """Adapts commands from the manual, which assumes that the release's namespace is the current one."""
    kubectl = f'kubectl() {{ command kubectl -n {release.namespace} "$@"; }}'
    return f"set -o pipefail\nexport HELM_NAMESPACE={release.namespace}\n{kubectl}\n{script}"


def run_script(release: Release, script: str) -> None:
    run("bash", "-ec", in_namespace(release, script))


def invalid_values_are_rejected_by_name(_: Release) -> None:
    run("helm", "lint", "--strict", CHART)
    for value, expected in [
        ("replicas=1", "replicas"),
        ("replicaCount=5", "replicaCount"),
        ("protocols.zk.enabled=true", "zk"),
        ("backup.enabled=true", "backup.claimName"),
        ("restore.file=latest", "backup.claimName"),
        ("tls.certManager.enabled=true", "issuerRef.name"),
        ("config.zk.tls=true", "/config/zk/tls"),
        ("config.http.tls=off", "config.http.tls"),
        ("existingSecret=roost", "existingSecret"),
        ("fullnameOverride=Roost", "fullnameOverride"),
        ("podLabels.app=shop", "'app'"),
        ("mirror.addressFamily=both", "addressFamily"),
    ]:
        message = failure_of("helm", "template", "roost", CHART, "--set", value)
        assert expected in message, message


def the_chart_contains_the_alert_rules(_: Release) -> None:
    assert not any(path.is_symlink() for path in Path(CHART).rglob("*")), "some tools drop symbolic links"
    rules = Path("config/monitoring/prometheus-rules.yml").read_text()
    assert Path(CHART, "prometheus-rules.yml").read_text() == rules, "the chart's copy is outdated: run scripts/fix.sh"

    rendered = render("monitoring.alerts=true", "monitoring.podMonitor=true")
    assert re.findall(r"alert: (\w+)", rendered) == re.findall(r"alert: (\w+)", rules)
    assert "record: roost_cluster_info:expected" in rendered
    assert re.search(r"replacement: mirror/\S+/roost", render("monitoring.podMonitor=true", "mirror.enabled=true"))

    incomplete = shutil.copytree(CHART, WORK / "incomplete", ignore=shutil.ignore_patterns("*.yml"))
    assert "prometheus-rules.yml" in failure_of("helm", "template", incomplete, "--set=monitoring.alerts=true")


def an_upgrade_repairs_a_broken_installation(release: Release) -> None:
    failure_of("helm", "-n", release.namespace, "install", "roost", CHART, "--set=image.tag=missing", "--wait",
               "--timeout=1s")
    release.wait_for_pods()

    release.deploy("image.tag=latest", "config.raft.typo=1", wait=False)
    wait_until("all pods crash", lambda: all("raft.typo" in release.pod(ordinal).log() for ordinal in range(3)))

    install(release, "config.raft.typo=null")
    release.write()


def an_upgrade_repairs_a_release_that_is_already_stuck(release: Release) -> None:
    release.deploy("image.tag=missing", wait=False, chart=released_chart("0.7.0"))
    release.wait_for_pods()
    release.deploy("image.tag=0.7.0", wait=False, chart=released_chart("0.7.0"))
    wait_until("one pod has the corrected image", lambda: release.pod(2).has_started)
    assert not release.pod(0).address and not release.pod(1).address

    upgrade, _ = commands_in_manual("Correct a failed installation")
    run_script(release, upgrade)
    release.wait_for_voters(3)
    release.write()


def an_upgrade_repairs_a_broken_reinstallation(release: Release) -> None:
    install(release, "shutdown.drainSeconds=0", "shutdown.waitSeconds=1")
    release.write()
    release.uninstall()

    release.deploy("image.tag=missing", wait=False)
    release.wait_for_pods()
    install(release, "image.tag=latest")
    assert not release.missing_writes()


def deleting_the_pods_repairs_a_broken_manifest(release: Release) -> None:
    release.kubectl("apply", "-f", "-", stdin=render("image.tag=missing"))
    release.wait_for_pods()
    release.kubectl("apply", "-f", "-", stdin=render())

    _, repair = commands_in_manual("Correct a failed installation")
    run_script(release, repair)
    release.wait_for_voters(3)


def the_released_chart_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, LATEST_VERSION, DEFAULTS)


def the_chart_of_the_older_release_0_12_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.12.0", DEFAULTS)


def the_chart_of_the_older_release_0_11_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.11.0", DEFAULTS)


def the_chart_of_the_older_release_0_10_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.10.0", DEFAULTS)


def the_chart_of_the_older_release_0_9_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.9.0", DEFAULTS_OF_0_9)


def the_chart_of_the_older_release_0_8_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.8.0", set())


def the_chart_of_the_older_release_0_7_upgrades_in_place(release: Release) -> None:
    upgrade_released_chart(release, "0.7.0", set())


def upgrade_released_chart(release: Release, version: str, defaults: set[str]) -> None:
    # Helm 3 applies on the client side, and Helm 4 keeps doing so for such a release.
    release.helm("install", "roost", released_chart(version), "--server-side=false", *WAIT,
                 f"--set=image.tag={version},protocols.dns.enabled=true")
    release.wait_for_voters(3)

    def identity() -> list[object]:
        secrets = [release.secret(key) for key in ["ca.crt", "login", "secrets.toml"]]
        return [release.cluster()["cluster_id"], release.voters(), *secrets]

    before = identity()
    old_pods = [release.pod(ordinal) for ordinal in range(3)]
    with release.writing():
        # With this flag, the values that the chart has gained since then have no defaults.
        release.helm("upgrade", "roost", CHART, "--reuse-values", "--set=image.tag=next", *WAIT)
        wait_for_rollout(release)
        release.wait_for_voters(3)

    assert [pod.exit_codes for pod in old_pods] == [[0], [0], [0]]
    assert identity() == before
    protocols = {name: port.get("appProtocol") for name, port in ports_of(release, "roost").items()}
    assert protocols == {"http": "https", "zookeeper": "tls", "dns": None, "dns-udp": None}, protocols
    assert defaults_of(release) == defaults

    rename = ["helm", "-n", release.namespace, "upgrade", "roost", CHART, "--set=fullnameOverride=other"]
    assert "with an empty one" in failure_of(*rename)


def an_image_gets_only_the_defaults_that_it_knows(release: Release) -> None:
    for tags, expected in [
        (["0.8", "v0.8.0", "0.8-arm64"], set()),
        (["0.9", "0.9.0-rc.1"], DEFAULTS_OF_0_9),
        (["0.10", "0.10.0-rc.1", "1.0", "latest", "1234567"], DEFAULTS),
    ]:
        for tag in tags:
            assert defaults_in(render(f"image.tag={tag}")) == expected, tag

    install(release, "image.tag=stable")
    assert release.roost("--version").startswith(f"roost {LATEST_VERSION}")


def the_older_release_0_9_starts_under_a_tag_without_a_version(release: Release) -> None:
    install(release, "image.tag=oldstable")
    assert release.roost("--version").startswith("roost 0.9.0")


def expanding_the_volumes_keeps_the_defaults(release: Release) -> None:
    # The pods need not run, because the chart only reads their specifications.
    release.kubelet.held.update(f"roost-{ordinal}" for ordinal in range(3))

    def recreate(*values: str, cascade: str = "foreground") -> set[str]:
        release.wait_for_pods()
        release.kubectl("delete", "statefulset", "roost", f"--cascade={cascade}")
        release.deploy(*values, wait=False)
        return defaults_of(release)

    for chart, expected in [(released_chart("0.8.0"), set()), (released_chart("0.9.0"), DEFAULTS_OF_0_9)]:
        release.deploy("image.tag=missing", wait=False, chart=chart)
        assert recreate("storage.size=20Gi", cascade="orphan") == expected
        assert recreate() == expected
        release.uninstall()

    release.deploy("image.tag=missing", wait=False)
    assert recreate("storage.size=20Gi", cascade="orphan") == DEFAULTS

    # A downgrade only suspends a default.
    assert recreate("image.tag=0.9.0") == DEFAULTS_OF_0_9
    assert recreate("image.tag=missing") == DEFAULTS

    overridden = recreate("config.discovery.serve_stale=false", "config.zk.session_timeout_ms_min=0")
    assert overridden - DEFAULTS == {"discovery.serve_stale = false", "zk.session_timeout_ms_min = 0"}
    release.helm("upgrade", "roost", CHART, "--reset-values", "--set=image.tag=missing,storage.size=20Gi")
    assert defaults_of(release) == {"zk.publish_addresses = false"}


def dns_can_be_enabled_with_client_side_apply(release: Release) -> None:
    for is_enabled in ["false", "true"]:
        release.kubectl("apply", "-f", "-", stdin=render("image.tag=missing", f"protocols.dns.enabled={is_enabled}"))

    ports = {(port["protocol"], port["targetPort"]) for port in ports_of(release, "roost-dns").values()}
    assert ports == {("TCP", 8600), ("UDP", 8600)}, ports
    assert json.loads(release.kubectl("get", "service", "roost-dns", "-o", "json"))["spec"]["publishNotReadyAddresses"]


def a_subchart_runs_on_ipv6_with_any_user(release: Release) -> None:
    parent = WORK / "shop"
    shutil.copytree(CHART, parent / "charts/roost")
    dependency = {"name": "roost", "version": "*", "condition": "roost.enabled"}
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (parent / "Chart.yaml").write_text(json.dumps(chart))
    (parent / "values.yaml").write_text("""
        roost:
          enabled: true
          fullnameOverride: roost
          config: {zk: {tls: off}}
          podLabels: {team: shop}
          podSecurityContext: {runAsUser: 1000680000, runAsGroup: 0, fsGroup: 1000680000}
          extraEnv: [{name: ROOST_ZONE, value: east}]
          service: {type: NodePort, annotations: {owner: shop}}
          affinity:
            nodeAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - {weight: 1, preference: {matchExpressions: [{key: ssd, operator: Exists}]}}
    """)
    assert "StatefulSet" not in run("helm", "template", "shop", parent, "--set=roost.enabled=false")

    release.kubelet.network.is_ipv6 = True
    release.helm("install", "shop", str(parent))

    # In an IPv6 cluster, Services would have this family by default.
    for service in ["roost", "roost-nodes"]:
        release.kubectl("patch", "service", service, "-p", '{"spec": {"ipFamilyPolicy": "RequireDualStack"}}')
    release.wait_for_voters(3)
    release.write()
    assert not release.missing_writes()

    pod = release.pod(0)
    with socket.create_connection((pod.address, 2181), timeout=TIMEOUT_S) as plain:
        plain.sendall(b"ruok")
        assert plain.recv(4) == b"imok"
    assert ports_of(release, "roost")["zookeeper"]["appProtocol"] == "tcp"

    assert pod.manifest["metadata"]["labels"]["team"] == "shop"
    assert pod.manifest["spec"]["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert release.kubectl("exec", "roost-0", "--", "printenv", "ROOST_ZONE") == "east\n"
    service = json.loads(release.kubectl("get", "service", "roost", "-o", "json"))
    assert (service["spec"]["type"], service["metadata"]["annotations"]["owner"]) == ("NodePort", "shop")


def a_reset_secret_is_not_generated_again(release: Release) -> None:
    install(release)
    before = [release.secret(key) for key in ["ca.crt", "metrics-credential"]]
    login = json.loads(release.kubectl("get", "secret", "roost", "-o", "json"))["data"]["login"]
    reset = [{"op": "replace", "path": "/data", "value": {"login": login}}]
    release.kubectl("patch", "secret", "roost", "--type=json", "-p", json.dumps(reset))

    upgrade = ["helm", "-n", release.namespace, "upgrade", "roost", CHART]
    refusal = failure_of(*upgrade)
    repair = refusal[refusal.index("kubectl -n") :].splitlines()[0]

    # A rendered manifest cannot look at the Secret, so its Job has to refuse.
    # Any changed value gives the Jobs new names.
    jobs = run("helm", "template", "roost", CHART, "--set=backup.keep=1", "--show-only=templates/setup-jobs.yaml")
    release.kubectl("apply", "-f", "-", stdin=jobs)
    wait_until("the Job refuses", lambda: any(pod.exit_codes and repair in pod.log() for pod in release.history()))
    assert json.loads(release.kubectl("get", "secret", "roost", "-o", "json"))["data"] == {"login": login}

    run_script(release, repair)
    release.deploy()

    # The same command repairs a deleted Secret.
    release.kubectl("delete", "jobs", "--all", "--cascade=foreground")
    release.kubectl("delete", "secret", "roost")
    assert repair in failure_of(*upgrade)
    run_script(release, repair)
    release.deploy()

    assert [release.secret(key) for key in ["ca.crt", "metrics-credential"]] == before
    with release.writing():
        release.restart(0)
        release.wait_for_voters(3)


def an_existing_secret_sets_the_password(release: Release) -> None:
    login = "admin:chosen-by-the-operator"
    release.kubectl("create", "secret", "generic", "roost-login", f"--from-literal=login={login}")
    untouched = release.kubectl("get", "secret", "roost-login", "-o", "json")

    install(release, "existingSecret=roost-login")
    assert release.secret("login") == login
    release.write()
    assert release.kubectl("get", "secret", "roost-login", "-o", "json") == untouched


def an_upgrade_waits_for_a_pod_that_is_down(release: Release) -> None:
    install(release)
    with release.writing():
        release.kubelet.held.add("roost-0")
        release.kubectl("delete", "pod", "roost-0")
        needed = release.pod(2)
        release.deploy("image.tag=next", wait=False)

        # The hook reports once a minute, so the second report shows that it has outlasted the first minute.
        wait_until("the pod has waited a minute", lambda: needed.log().count("would lose its quorum") >= 2)
        assert not needed.exit_codes

        release.kubelet.held.clear()
        wait_for_rollout(release)
        release.wait_for_voters(3)

    # Pods that all terminate must not wait for each other until `shutdown.waitSeconds` has passed.
    release.uninstall()


def a_node_that_hangs_is_killed(release: Release) -> None:
    install(release)
    pod = release.pod(1)
    assert pod.container
    pod.container.send(signal.SIGSTOP)

    wait_until("the container is killed", lambda: pod.exit_codes)
    release.wait_for_voters(3)


def a_node_is_replaced_after_its_machine_is_gone(release: Release) -> None:
    install(release)
    nodes = {pod: node for node, pod in release.voters().items()}
    replace, force = commands_in_manual("Replace a node")
    lost = release.pod(1)
    lost.lose_machine()
    wait_until("the pod leaves the Service", lambda: lost.address not in release.endpoints())

    with release.writing():
        # The check must protect the volume of a node that the quorum now depends on.
        mistake = replace.replace("--node ID", f"--node {nodes['roost-2']}").replace("roost-1", "roost-2")
        assert "not safe" in failure_of("bash", "-ec", in_namespace(release, mistake))
        assert not release.pod(2).is_deleted()

        run_script(release, replace.replace("--node ID", f"--node {nodes['roost-1']}"))
        assert lost.metadata(), "only a forced deletion removes a pod from a machine that is gone"
        run_script(release, force)
        wait_until("the new node votes", lambda: release.voters().keys() - set(nodes.values()))
        release.wait_for_voters(3)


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

        # This is how the alert RoostClusterMissing recognizes an empty node.
        metrics = release.request("GET", "/metrics", address=address, token=release.secret("metrics-credential"))
        assert b"\nroost_node_id 0" in metrics and b"\nroost_cluster_info{" not in metrics, metrics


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

        # No pod is ready, but an upgrade must not take the stale reads away.
        uid = ["get", "statefulset", "roost", "-o", "jsonpath={.metadata.uid}"]
        before = release.kubectl(*uid)
        release.deploy(wait=False)
        assert release.kubectl(*uid) == before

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


def deploy_web(release: Release, version: str) -> None:
    """Creates the Deployment `web`, or starts a rolling update of it."""
    container = {
        "name": "web",
        "image": f"web:{version}",
        "command": ["python3", "-c", Path(__file__).with_name("mirror_app.py").read_text()],
        "ports": [{"name": "http", "containerPort": APP_PORT}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}, "periodSeconds": 1, "timeoutSeconds": 30},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    pod = {
        "containers": [container],
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": TIMEOUT_S,
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
    }
    create(release, "apps/v1", "Deployment", "web", {
        "replicas": 3,
        "selector": {"matchLabels": {"app": "web"}},
        "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod},
    })


def pods_of(release: Release, app: str) -> list[Pod]:
    return [pod for pod in release.history() if pod.manifest["metadata"]["labels"].get("app") == app]


def mirrored_pods_fail_no_call_during_rolling_updates(release: Release) -> None:
    install(release, "protocols.consul.enabled=true", "protocols.dns.enabled=true", "config.consul.tls=optional",
            "config.zk.tls=optional", "mirror.enabled=true")
    release.roost("access", "grant", "follow", "/services/**", "--to", "anyone")

    def copies() -> set[str]:
        providers = json.loads(release.request("GET", "/v1/services/web"))["providers"]
        return {provider["id"] for provider in providers}

    # With publishNotReadyAddresses, `ready` is true even for pods that would fail their calls.
    deploy_web(release, "1")
    ports = [{"port": 80, "targetPort": "http"}]
    service = {"selector": {"app": "web"}, "ports": ports, "publishNotReadyAddresses": True}
    create(release, "v1", "Service", "web", service)
    run_script(release, *commands_in_manual("Select a Service", MIRROR_MANUAL))

    nodes = [release.pod(ordinal).address for ordinal in range(3)]
    consumers = [
        Consumer("Consul", partial(look_up_in_consul, nodes[0])),
        Consumer("DNS", partial(look_up_in_dns, nodes[1])),
        Consumer("ZooKeeper", ZooKeeperSession(nodes[2]).look_up),
    ]
    wait_until("all consumers find the pods", lambda: {len(consumer.look_up()) for consumer in consumers} == {3})

    def kill_mirrors() -> None:
        for pod in pods_of(release, "roost-mirror"):
            assert pod.container
            pod.container.send(signal.SIGKILL)

    def update(version: str, disturb: Callable[[], None]) -> None:
        old = [pod for pod in pods_of(release, "web") if not pod.is_deleted()]
        deploy_web(release, version)
        wait_until("the first pod terminates", lambda: any(pod.is_deleted() for pod in old))
        disturb()

        def has_switched() -> bool:
            new = {pod.name for pod in pods_of(release, "web") if pod.spec["image"] == f"web:{version}"}
            return len(new) >= 3 and all(len(each.reached) == 3 and each.reached <= new for each in consumers)

        wait_until(f"all consumers call only version {version}", has_switched)

    with calling(consumers):
        update("2", lambda: None)
        update("3", kill_mirrors)
        update("4", release.api.restart_api_server)

        ids = {f"{pod.uid}-{APP_PORT}" for pod in pods_of(release, "web") if not pod.is_deleted()}
        wait_until("the copies of all old pods are gone", lambda: copies() == ids)

    # A pod only exits on its own if its traffic has stopped.
    assert all(pod.exit_codes in ([], [0]) for pod in pods_of(release, "web"))
    mirrors = pods_of(release, "roost-mirror")
    assert [len(pod.exit_codes) for pod in mirrors] == [1, 1], "a mirror has crashed"
    expected = b'roost_mirror_copies{kubernetes_cluster="default"} 3'
    for pod in mirrors:
        assert "failing: cannot read Kubernetes" in pod.log()
        wait_until("the metrics count the copies", lambda pod=pod: expected in fetch(pod.address, 9181, "/metrics"))

    stop, wait, finish = commands_in_manual("Remove the copies", MIRROR_MANUAL)[0].splitlines()
    run_script(release, f"{stop}\n{wait}")
    assert copies() == ids
    run_script(release, finish)
    assert not copies()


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
    run(WORK / "images/0.6.0/roost", "prepare", "--dir", files, names)
    release.kubectl("create", "secret", "generic", "roost", f"--from-file={files / host}")
    manifest = RELEASED_MANIFEST.read_text().replace("&image roost", "&image roost:0.6.0")
    release.kubectl("apply", "-f", "-", stdin=manifest)
    wait_until("the pods run", lambda: len(release.endpoints("roost-nodes")) == 3)
    initialize = "export ROOST_AUTH=$(cat); until roost init; do sleep 1; done"
    release.kubectl("exec", "-i", "roost-0", "--", "sh", "-c", initialize, stdin=(files / "login").read_text())

    add_keys, apply, adopt = commands_in_manual("Upgrade from the manifest of version 0.6", UPGRADE_NOTES)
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


def commands_in_manual(heading: str, page: str = "docs/operations/KUBERNETES.md") -> list[str]:
    section = Path(page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```bash\n(.*?)```", section, re.DOTALL)


QUICK: list[Scenario] = [
    invalid_values_are_rejected_by_name,
    the_chart_contains_the_alert_rules,
    a_secured_cluster_forms_upgrades_and_replaces_a_volume,
    the_released_chart_upgrades_in_place,
    an_image_gets_only_the_defaults_that_it_knows,
    dns_can_be_enabled_with_client_side_apply,
    a_subchart_runs_on_ipv6_with_any_user,
    an_existing_secret_sets_the_password,
    the_mirror_accepts_the_kubeconfig_files_of_common_tools,
]
LONG: list[Scenario] = [
    reinstalling_never_creates_an_empty_registry,
    an_upgrade_repairs_a_broken_installation,
    expanding_the_volumes_keeps_the_defaults,
    a_reset_secret_is_not_generated_again,
    mirrored_pods_fail_no_call_during_rolling_updates,
    the_plain_manifest_forms_a_cluster,
    every_switch_works,
    an_upgrade_repairs_a_broken_reinstallation,
    deleting_the_pods_repairs_a_broken_manifest,
    an_upgrade_repairs_a_release_that_is_already_stuck,
    a_node_that_hangs_is_killed,
    an_upgrade_waits_for_a_pod_that_is_down,
    a_node_is_replaced_after_its_machine_is_gone,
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
    the_chart_of_the_older_release_0_7_upgrades_in_place,
    the_chart_of_the_older_release_0_8_upgrades_in_place,
    the_chart_of_the_older_release_0_9_upgrades_in_place,
    the_chart_of_the_older_release_0_10_upgrades_in_place,
    the_chart_of_the_older_release_0_11_upgrades_in_place,
    the_chart_of_the_older_release_0_12_upgrades_in_place,
    the_older_release_0_9_starts_under_a_tag_without_a_version,
    the_released_manifest_upgrades_in_place,
]
