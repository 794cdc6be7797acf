"""Gives a Kubernetes node namespaces of its own, so that it leaves the host as it found it.

Invariants:
- The network has no route out, and all files that the node writes are in memory.
- The kubelet cannot change a setting of the kernel that is not part of a namespace.
- All cgroups are below this process's own, and are removed. The memory cgroup is never changed or
  left, so every pod stays within the test's limit.
"""

import os
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

from commands import run, wait, write

NODE = "node"
NODE_IP = "10.0.0.1"
CNI_PLUGINS = Path("/usr/lib/cni")
CGROUPS = Path("/sys/fs/cgroup")
NAMESPACES = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup"]
PROGRAMS = [
    "containerd",
    "ctr",
    "runc",
    "nft",
    "iptables",
    "ip",
    "busybox",
    "openssl",
    "curl",
    "unshare",
]
PACKAGES = "containerd runc containernetworking-plugins nftables iptables iproute2 busybox-static"
# What the kubelet would set. It gets files with these values instead.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def obstacle() -> str | None:
    """Why this host cannot run the test."""
    if os.geteuid() != 0:
        return "the kubeadm test needs root"
    if not CNI_PLUGINS.is_dir() or not all(map(shutil.which, PROGRAMS)):
        return f"the kubeadm test needs openssl, curl and these packages of Debian: {PACKAGES}"
    if not (CGROUPS / "memory").is_dir():
        return "the kubeadm test needs version 1 of cgroups"
    tried = subprocess.run(
        ["unshare", *NAMESPACES, "--fork", "true"], capture_output=True, text=True, check=False
    )
    return f"cannot make namespaces: {tried.stderr}" if tried.returncode else None


def own_cgroups() -> dict[str, str]:
    """This process's cgroup in each version 1 hierarchy, by the hierarchy's controllers."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {controllers: path for _, controllers, path in lines if controllers}


def mount_point(controllers: str) -> Path:
    return CGROUPS / controllers.removeprefix("name=")


def run_inside(command: list[str]) -> int:
    """Runs a command, which must call `prepare`, as the first process of new namespaces."""
    groups = [
        mount_point(controllers) / path.lstrip("/") / f"instar-kubeadm-{os.getpid()}"
        for controllers, path in own_cgroups().items()
        if controllers != "memory" and mount_point(controllers).is_dir()
    ]

    def enter_groups() -> None:
        for group in groups:
            (group / "cgroup.procs").write_text("0")

    # Lets the cleanup run.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        for group in groups:
            group.mkdir()
            for name in ["cpuset.cpus", "cpuset.mems"]:
                if (group / name).exists():
                    (group / name).write_text((group.parent / name).read_text())
        unshare = ["unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc"]
        return subprocess.run(unshare + command, preexec_fn=enter_groups, check=False).returncode
    finally:
        for group in groups:
            remove_group(group)


def remove_group(group: Path) -> None:
    """After an interruption, the namespace's processes may still be exiting."""
    for directory, _, _ in os.walk(group, topdown=False):
        tasks = Path(directory, "tasks")
        wait(f"{directory} is empty", partial(is_empty, tasks))
        os.rmdir(directory)


def is_empty(file: Path) -> bool:
    return not file.read_text()


def prepare() -> None:
    """Prepares the namespaces for a node."""
    assert os.getpid() == 1, "not in a PID namespace of its own"
    for directory in ["/run", "/var/lib", "/var/log", "/opt", "/usr/libexec"]:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", directory)
    # Containers must see the volumes that the kubelet mounts.
    for directory in ["/run", "/var/lib"]:
        run("mount", "--make-rshared", directory)
    for directory in ["/run/etc/upper", "/run/etc/work"]:
        os.makedirs(directory)
    layers = "lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work"
    run("mount", "-t", "overlay", "-o", layers, "overlay", "/etc")
    protect_kernel_settings()
    mount_cgroups()
    make_network()


def protect_kernel_settings() -> None:
    for directory in ["/proc/sys/vm", "/proc/sys/kernel"]:
        run("mount", "--bind", "-o", "ro", directory, directory)
    for name, value in KERNEL_SETTINGS.items():
        if Path("/proc/sys", name).exists():
            run("mount", "--bind", write(f"/run/sysctl/{name}", f"{value}\n"), f"/proc/sys/{name}")


def mount_cgroups() -> None:
    """Mounted inside the cgroup namespace, each hierarchy begins at this process's cgroup."""
    hierarchies = [name for name in own_cgroups() if mount_point(name).is_dir()]
    run("umount", "--recursive", CGROUPS)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", CGROUPS)
    for controllers in hierarchies:
        directory = mount_point(controllers)
        directory.mkdir()
        if controllers == "memory":
            options = "memory,ro"
        elif controllers.startswith("name="):
            options = f"none,{controllers}"
        else:
            options = controllers
        run("mount", "-t", "cgroup", "-o", options, "cgroup", directory)


def make_network() -> None:
    run("hostname", NODE)
    Path("/etc/hosts").unlink(missing_ok=True)
    write("/etc/hosts", f"127.0.0.1 localhost\n{NODE_IP} {NODE}\n")
    # The node's address is on a bridge without ports, where the default route ends.
    for command in [
        "link set lo up",
        "link add node type bridge",
        f"address add {NODE_IP}/24 dev node",
        "link set node up",
        "route add default dev node",
    ]:
        run("ip", *command.split())
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
