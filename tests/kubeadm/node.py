"""Starts containerd, a kubelet, kubeadm's control plane, kube-proxy and DNS, in the sandbox."""

import json
import os
from pathlib import Path

import images
from commands import get, kubectl, run, start, wait, write
from sandbox import CGROUPS, CNI_PLUGINS, NODE, NODE_IP

# A name that resolves nowhere. No image is ever pulled.
REGISTRY = "registry.invalid"
PAUSE = f"{REGISTRY}/pause:1"
POD_NETWORK = "10.244.0.0/24"
KUBECONFIG = "/etc/kubernetes/admin.conf"
SOCKET = "unix:///run/containerd/containerd.sock"
API = "kubeadm.k8s.io/v1beta4"

CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "{CNI_PLUGINS}"
  conf_dir = "/run/cni-config"
"""
# With a route per pod, Services work without the host-wide setting that filters bridges.
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "type": "ptp",
    "ipam": {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": ["none"],
    "oomScoreAdj": 0,
    "crashLoopBackOff": {"maxContainerRestartPeriod": "20s"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "protectKernelDefaults": True,
    "localStorageCapacityIsolation": False,
    "evictionHard": {"memory.available": "0%", "nodefs.available": "0%", "imagefs.available": "0%"},
    "imageGCHighThresholdPercent": 100,
    "clusterDNS": [NODE_IP],
    "resolvConf": "",
    "fileCheckFrequency": "2s",
}
DNS = f""". {{
  bind {NODE_IP}
  kubernetes cluster.local in-addr.arpa {{
    kubeconfig {KUBECONFIG} kubernetes-admin@kubernetes
    ttl 1
  }}
}}
"""


def version() -> str:
    return run("kubeadm", "version", "--output=short").strip()


def start_runtime() -> None:
    write("/run/cni-config/pods.conf", json.dumps(NETWORK))
    config = write("/run/containerd.toml", CONTAINERD)
    # Without the memory controller, runc leaves every container in the test's memory cgroup.
    script = f"umount {CGROUPS}/memory && exec containerd --config {config}"
    start("containerd", "unshare", "--mount", "--propagation=unchanged", "sh", "-c", script)
    wait("containerd answers", lambda: run("ctr", "version"))
    images.import_program(PAUSE, "busybox", "sleep", "inf")
    for program in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]:
        images.import_program(f"{REGISTRY}/{program}:{version()}", program)


def cluster_configuration(etcd_tag: str, **etcd_settings: object) -> dict[str, object]:
    # On a busy host, these would exit whenever they renew their lease late.
    alone = {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
    return {
        "apiVersion": API,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version(),
        "imageRepository": REGISTRY,
        "etcd": {"local": {"imageRepository": REGISTRY, "imageTag": etcd_tag, **etcd_settings}},
        "controllerManager": alone,
        "scheduler": alone,
    }


def init(etcd_tag: str) -> None:
    """Runs `kubeadm init` with the image `etcd` of this tag, and waits until the node is ready."""
    settings = {
        "apiVersion": API,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": NODE_IP},
        "nodeRegistration": {"name": NODE, "criSocket": SOCKET, "taints": []},
        "timeouts": {"controlPlaneComponentHealthCheck": "12m", "kubeletHealthCheck": "12m"},
        "skipPhases": ["preflight", "addon", "show-join-command"],
    }
    documents = map(json.dumps, [settings, cluster_configuration(etcd_tag), KUBELET])
    config = write("/run/kubeadm.yaml", "\n---\n".join(documents))
    # As systemd would, this restarts the kubelet until kubeadm has written its files.
    kubelet = (
        "kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf "
        f"--node-ip={NODE_IP}"
    )
    start("kubelet", "sh", "-c", f"while true; do {kubelet}; sleep 1; done")
    run("kubeadm", "init", "--config", config)
    os.environ["KUBECONFIG"] = KUBECONFIG
    kubectl("wait", "--for=condition=Ready", f"node/{NODE}", "--timeout=10m")
    wait("the controllers run", lambda: get("serviceaccount", "default"))


def start_services() -> None:
    """Makes Services reachable by name, from pods and from this process."""
    proxy = [f"--kubeconfig={KUBECONFIG}", "--proxy-mode=nftables", f"--cluster-cidr={POD_NETWORK}"]
    unchanged = ["--conntrack-max-per-core=0", "--oom-score-adj=0"]
    start("kube-proxy", "kube-proxy", *proxy, *unchanged)
    start("coredns", "coredns", "-conf", write("/run/Corefile", DNS))
    Path("/etc/resolv.conf").unlink(missing_ok=True)
    write("/etc/resolv.conf", f"nameserver {NODE_IP}\n")
    wait("DNS answers", lambda: run("getent", "hosts", "kubernetes.default.svc.cluster.local"))
