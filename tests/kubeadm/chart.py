"""The Helm chart on the node, under load."""

import os
import re
from pathlib import Path

import images
import node
import recovery
from commands import apply, check, kubectl, run, start, wait
from release import TLS, Release
from sandbox import NODE, NODE_IP
from writer import Writer

IMAGE = f"{node.REGISTRY}/instar"
# A claim never gets a volume that another has used.
VOLUMES = 40
PASSWORD = "root's $password"
S3 = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test-secret",
    "AWS_REGION": "us-east-1",
    "AWS_ENDPOINT_URL": f"http://{NODE_IP}:8333",
    "AWS_ALLOW_HTTP": "true",
}
# Seven pods must fit beside the control plane on two cores.
SMALL = {"resources": {"requests": {"cpu": "10m"}}}


def prepare(work: Path) -> None:
    node.start_services()
    images.import_context([f"{IMAGE}:1", f"{IMAGE}:2"], work / "current", {})
    images.import_context([f"{IMAGE}:released"], work / "released", {})
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "kubernetes.io/no-provisioner",
    }
    apply(storage_class, *map(volume, range(VOLUMES)))


def volume(number: int) -> dict[str, object]:
    path = f"/var/lib/volumes/{number}"
    os.makedirs(path)
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"volume-{number}"},
        "spec": {
            "capacity": {"storage": "8Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }


def secret(name: str, data: dict[str, str]) -> None:
    apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})


def make_client_certificate(name: str) -> None:
    """It also authenticates the test as root, which spares each write a password check."""
    TLS.mkdir()
    sets = [f"*.{name}", f"*.{name}-replica", f"{name}-client", f"{name}-replica-client"]
    hosts = ",".join(f"DNS:{host}.default.svc.cluster.local" for host in sets)
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    run(*new, "-noenc", "-subj", "/CN=ca", "-keyout", TLS / "ca.key", "-out", TLS / "ca.crt")
    run(
        *[*new, "-noenc", "-subj", "/CN=root", "-keyout", f"{TLS}/tls.key"],
        *["-out", f"{TLS}/tls.crt", "-CA", f"{TLS}/ca.crt", "-CAkey", f"{TLS}/ca.key"],
        *["-addext", f"subjectAltName={hosts}", "-addext", "basicConstraints=CA:FALSE"],
    )
    secret("client", {file: (TLS / file).read_text() for file in ["ca.crt", "tls.crt", "tls.key"]})


def start_s3() -> None:
    os.makedirs("/var/lib/s3")
    os.environ.update(S3)
    server = ["weed", "server", "-s3", f"-ip={NODE_IP}", "-dir=/var/lib/s3"]
    sizes = ["-master.volumeSizeLimitMB=100", "-volume.max=20"]
    start("s3", *server, *sizes, "-master.telemetry=false", "-s3.port.iceberg=0")
    create = ["curl", "--fail", "--request", "POST", f"http://{NODE_IP}:8888/buckets/archive/"]
    wait("the bucket exists", lambda: run(*create) is not None)
    secret("s3", S3)


def upgrade_from_release(work: Path) -> None:
    """An installation of the newest release keeps serving, and keeps its behaviour."""
    release = Release(work, "old", is_secure=False)
    values = {"image": {"repository": IMAGE, "tag": "released"}}
    release.helm("install", values, chart=work / "released-chart.tgz")
    release.settle(3)
    before = release.arguments()
    writer = Writer(release.ctl, "/old/")
    writer.verify("the release's chart")
    for tag, flag in [("1", "--reuse-values"), ("2", "--reset-then-reuse-values")]:
        release.helm("upgrade", {"image": {"tag": tag}}, flag)
        release.settle(3)
        check(release.arguments() == before, f"the flags have changed: {release.arguments()}")
        writer.verify(f"helm upgrade {flag}")
    writer.stop()
    release.remove()


def production(work: Path) -> None:
    """With TLS, a password and an archive, only the loss of a majority needs an operator."""
    release = Release(work, "store", is_secure=True)
    start_s3()
    make_client_certificate(release.name)
    secret("root", {"password": PASSWORD})
    recipient = run(release.program, "archive", "keygen", "/run/archive.key").strip()
    secret("identity", {"key": Path("/run/archive.key").read_text()})
    values = SMALL | {
        "image": {"repository": IMAGE, "tag": "1"},
        "tls": {"client": {"secretName": "client"}},
        "auth": {"rootPassword": {"secretName": "root"}},
        "archive": {"url": "s3://archive/store", "recipients": [recipient], "secretName": "s3"},
    }
    release.helm("install", values)
    release.settle(3)
    check_is_secure(release)
    writer = Writer(release.ctl, "/store/")
    writer.verify("the installation")
    change_members(release, writer)
    writer.stop()
    recovery.from_survivor(release, writer)
    recovery.from_archive(release, writer, values)
    check_is_secure(release)
    recovery.copies(work, release, writer, values)


def check_is_secure(release: Release) -> None:
    peers = [row[3] for row in release.members().values()]
    check(all(url.startswith("https://") for url in peers), f"peers without TLS: {peers}")
    status = release.ctl(f"--user=root:{PASSWORD}", "auth", "status")
    check("Status: true" in status, f"authentication is off: {status}")
    notes = run("helm", "get", "notes", release.name)
    doctor, put = re.findall(r"kubectl (.* exec .*)", notes)
    # Its exit status depends on the load of the host.
    report = run("sh", "-c", f"kubectl {doctor} || true")
    check("disk: " in report and "cannot write" not in report, report)
    kubectl(*put.split())


def change_members(release: Release, writer: Writer) -> None:
    release.change({"image": {"tag": "2"}})
    release.settle(3)
    writer.verify("a rolling upgrade")
    release.lose_volume("store-0")
    release.settle(3)
    writer.verify("a lost volume")
    # The last step meets the volume of a member that the one before it has removed.
    for voters in [5, 3, 4]:
        release.change({"replicas": voters})
        release.settle(voters)
        writer.verify(f"replicas={voters}")
    run("helm", "rollback", release.name, "--timeout=14m")
    release.settle(3)
    writer.verify("a rollback to replicas=3")
    release.change({"readReplicas": {"count": 1}})
    release.settle(3, replicas=1)
    release.lose_volume("store-replica-0")
    release.settle(3, replicas=1)
    key = writer.acknowledged[-1]
    wait("the replica serves", lambda: key in release.ctl("get", key, service="replica-client"))
    writer.verify("a read replica, and the loss of its volume")
