"""Instar as kubeadm's etcd, set up as docs/kubernetes.md describes."""

import json
from pathlib import Path

import images
import node
from commands import apply, check, get, kubectl, run, say, wait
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


def check_runs_instar(tag: str) -> None:
    def image() -> str:
        pod = get("--namespace=kube-system", "pod", f"etcd-{NODE}")
        return str(pod["spec"]["containers"][0]["image"])

    wait(f"etcd's pod has the tag {tag}", lambda: image().endswith(tag))
    flags = [f"--{flag}=/etc/kubernetes/pki/etcd/{file}" for flag, file in CREDENTIALS.items()]
    inside = ["--namespace=kube-system", "exec", f"etcd-{NODE}", "--", "instarctl", *flags]
    listed = ["--endpoints=https://127.0.0.1:2379", "machine", "list"]
    wait("Instar answers in etcd's pod", lambda: kubectl(*inside, *listed))


def upgrade(tag: str) -> None:
    """Records the tag in the cluster's configuration, and lets kubeadm apply it."""
    data = {"ClusterConfiguration": json.dumps(node.cluster_configuration(tag))}
    patch = ["patch", "configmap", "kubeadm-config", "--patch", json.dumps({"data": data})]
    kubectl("--namespace=kube-system", *patch)
    # The skipped phases pull images.
    options = ["--yes", "--force", "--skip-phases=preflight,addon,bootstrap-token"]
    run("kubeadm", "upgrade", "apply", node.version(), *options)
    check_runs_instar(tag)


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
    """`kubeadm upgrade` replaces etcd with Instar, and then keeps it."""
    images.import_program(f"{node.REGISTRY}/etcd:{ETCD_TAG}", work / "etcd")
    import_instar(work)
    node.init(ETCD_TAG)
    apply(*(config_map(f"kept-{number}") for number in range(50)))
    before = get("configmaps")["items"]
    say("kubeadm runs etcd")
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
