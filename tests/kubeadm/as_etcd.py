"""Instar as kubeadm's etcd, set up as docs/kubernetes.md describes."""

import json
from pathlib import Path

import images
import node
from commands import Failure, apply, check, get, kubectl, run, say, wait, write
from sandbox import NODE

# kubeadm reads etcd's version from the tag.
ETCD_TAG = "3.6.18-0"
INSTAR_TAGS = ["3.7.5-instar.1", "3.7.5-instar.2"]
CREDENTIALS = {
    "cacert": "ca.crt",
    "cert": "healthcheck-client.crt",
    "key": "healthcheck-client.key",
}


def import_instar(work: Path) -> None:
    names = [f"{node.REGISTRY}/etcd:{tag}" for tag in INSTAR_TAGS]
    images.import_context(names, work / "current", {"USER": "0:0"})


def check_pod_has_tag(tag: str) -> None:
    def image() -> str:
        pod = get("--namespace=kube-system", "pod", f"etcd-{NODE}")
        return str(pod["spec"]["containers"][0]["image"])

    wait(f"etcd's pod has the tag {tag}", lambda: image().endswith(tag))


def check_runs_instar(tag: str) -> None:
    check_pod_has_tag(tag)
    flags = [f"--{flag}=/etc/kubernetes/pki/etcd/{file}" for flag, file in CREDENTIALS.items()]
    inside = ["--namespace=kube-system", "exec", f"etcd-{NODE}", "--", "instarctl", *flags]
    listed = ["--endpoints=https://127.0.0.1:2379", "machine", "list"]
    wait("Instar answers in etcd's pod", lambda: kubectl(*inside, *listed))


def apply_image(tag: str, timeouts: dict[str, str], **etcd_settings: object) -> None:
    """Records the tag in the cluster's configuration, and lets kubeadm apply it."""
    data = {"ClusterConfiguration": json.dumps(node.cluster_configuration(tag, **etcd_settings))}
    patch = ["patch", "configmap", "kubeadm-config", "--patch", json.dumps({"data": data})]
    kubectl("--namespace=kube-system", *patch)
    settings = {
        "apiVersion": node.API,
        "kind": "UpgradeConfiguration",
        "apply": {
            "kubernetesVersion": node.version(),
            "forceUpgrade": True,
            # These would pull images.
            "skipPhases": ["preflight", "addon", "bootstrap-token"],
        },
        "timeouts": timeouts,
    }
    config = write("/run/upgrade.yaml", json.dumps(settings))
    run("kubeadm", "upgrade", "apply", "--yes", "--config", config)


def upgrade(tag: str) -> None:
    apply_image(tag, {"upgradeManifests": "12m"})
    check_runs_instar(tag)


def fail_take_over() -> None:
    """Instar converts the data, but listens on the wrong port. kubeadm then starts etcd again.

    etcd refuses the converted directory, so kubeadm replaces `member` with its earlier copy.
    """
    elsewhere = [{"name": "listen-client-urls", "value": "https://127.0.0.1:12379"}]
    # With its defaults, kubeadm would wait for over twenty minutes.
    timeouts = {"upgradeManifests": "2m", "etcdAPICall": "5s"}
    try:
        apply_image(INSTAR_TAGS[0], timeouts, extraArgs=elsewhere)
    except Failure as failure:
        check("Etcd data rollback successful" in str(failure), f"no rollback: {failure}")
    else:
        raise Failure("kubeadm has not noticed that the API server lost its store")
    check_pod_has_tag(ETCD_TAG)
    check(not Path("/var/lib/etcd/member/etcd-backup").exists(), "Instar's files are left")


def config_map(name: str) -> dict[str, object]:
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name},
        "data": {"a": name},
    }


def check_controllers_work(name: str) -> None:
    """A Deployment needs the API server's watches, the controllers, the scheduler and the kubelet."""
    create = ["create", "deployment", name, f"--image={node.PAUSE}"]
    wait("the API server takes writes", lambda: kubectl(*create))
    kubectl("rollout", "status", "deployment", name, "--timeout=10m")


def take_over(work: Path) -> None:
    """`kubeadm upgrade` fails and rolls back, replaces etcd with Instar, and then keeps it."""
    images.import_program(f"{node.REGISTRY}/etcd:{ETCD_TAG}", work / "etcd")
    import_instar(work)
    node.init(ETCD_TAG)
    apply(*(config_map(f"kept-{number}") for number in range(50)))
    before = get("configmaps")["items"]
    say("kubeadm runs etcd")
    fail_take_over()
    check_controllers_work("after-rollback")
    check(get("configmaps")["items"] == before, "the rollback has changed objects")
    say("kubeadm has rolled a failed take-over back")
    for number, tag in enumerate(INSTAR_TAGS):
        upgrade(tag)
        check_controllers_work(f"after-upgrade-{number}")
        check(get("configmaps")["items"] == before, "objects or their versions have changed")
        say(f"kubeadm has upgraded to {tag}")


def from_the_start(work: Path) -> None:
    import_instar(work)
    node.init(INSTAR_TAGS[0])
    check_runs_instar(INSTAR_TAGS[0])
    check_controllers_work("first")
    say("kubeadm runs Instar")
