"""The procedures of docs/kubernetes.md for lost volumes, and for copies."""

import json
import os
import shutil
from functools import partial
from pathlib import Path

from commands import apply, check, get, kubectl, run, say, wait
from release import Release, delete_volumes
from writer import Writer


def all_writes(release: Release) -> dict[str, object]:
    """Waits until the last write is archived, and returns the `restore` values for it."""
    flags = ["--identity=/run/archive.key", "--command-timeout=5m", "--write-out=json"]
    history = json.loads(release.ctl("archive", "check", *flags))["cluster"]
    # After a forced cluster, the archive has two histories that could be meant.
    arguments = [f"--cluster={history}"]
    return {"fromArchive": True, "identitySecretName": "identity", "exportArgs": arguments}


def waits_for_quorum(pod: str) -> bool:
    return "waits for a quorum" in kubectl("logs", pod, "--container=prepare")


def from_survivor(release: Release, writer: Writer) -> None:
    survivor, lost = "store-1", ["store-0", "store-2"]
    forcing = {"extraArgs": ["--force-new-cluster"]}
    release.must_refuse("upgrade", forcing, "touch force-new-cluster", "--reset-then-reuse-values")
    inside = ["exec", survivor, "--container=instar", "--"]
    # After a linearizable read, it has every acknowledged write.
    kubectl(*inside, "instarctl", "get", "any")
    delete_volumes(*lost)
    for pod in lost:
        wait(f"{pod} waits", partial(waits_for_quorum, pod))
    kubectl(*inside, "touch", "force-new-cluster")
    kubectl("delete", "pod", survivor)
    kubectl("rollout", "status", "statefulset", release.name, "--timeout=14m")
    kubectl("delete", "pod", "store-replica-0")
    release.settle(3, replicas=1)
    writer.verify("the loss of two volumes")
    before = release.members()
    kubectl("delete", "pod", survivor)
    release.settle(3, replicas=1)
    check(release.members() == before, "a second start has forced a new cluster too")


def from_archive(release: Release, writer: Writer, values: dict[str, object]) -> None:
    def revision() -> int:
        return int(json.loads(release.ctl("get", "any", "--write-out=json"))["header"]["revision"])

    before = revision()
    restoring = values | {"restore": all_writes(release)}
    voters = [f"store-{number}" for number in range(3)]
    delete_volumes(*voters)
    for pod in voters:
        wait(f"{pod} founds no empty cluster", partial(waits_for_quorum, pod))
    release.must_refuse("upgrade", restoring, "an upgrade restores nothing")
    run("helm", "uninstall", release.name, "--wait")
    release.must_refuse("install", restoring, "kubectl delete job,pvc")
    release.delete_claims()
    without_key = values | {"restore": {"fromArchive": True}}
    release.must_refuse("install", without_key, "Keys go in restore.identitySecretName")
    release.helm("upgrade", restoring, "--install")
    release.settle(3)
    check(revision() > before + 1, "the restore has not raised the revision")
    writer.verify("the loss of all volumes, and a restore")


def copies(work: Path, original: Release, writer: Writer, values: dict[str, object]) -> None:
    """Each copy has one member without TLS, so that it can have another name."""
    original.ctl("snapshot", "save", "/run/backup.db")
    put_on_claim("/run/backup.db", "backups")
    small = {name: values[name] for name in ["image", "resources", "auth"]}
    small |= {"replicas": 1, "archive": {"secretName": "s3"}}
    sources: dict[str, object] = {
        "of-archive": all_writes(original) | {"archiveURL": "s3://archive/store"},
        "of-file": {"backup": {"claimName": "backups", "path": "backup.db"}},
    }
    for name, source in sources.items():
        copy = Release(work, name, is_secure=False)
        copy.helm("install", small | {"restore": source})
        inside = ["exec", f"{name}-0", "--container=instar", "--", "instarctl"]
        keys = kubectl(*inside, "get", "--prefix", "--keys-only", writer.prefix).split()
        check(set(writer.acknowledged) <= set(keys), f"the copy {name} lacks keys")
        run("helm", "uninstall", name, "--wait")
        copy.must_refuse("install", small | {"restore": source}, "To keep their data")
        copy.remove()
        say(f"the copy {name} has all keys")
    left = [item["metadata"]["name"] for item in get("configmaps")["items"]]
    check(not any(name.startswith("of-") for name in left), f"helm uninstall has left {left}")


def put_on_claim(file: str, name: str) -> None:
    request = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}}
    apply(claim | {"spec": request})
    kubectl("wait", "--for=jsonpath={.status.phase}=Bound", f"pvc/{name}", "--timeout=10m")
    volume = get("pvc", name)["spec"]["volumeName"]
    os.chmod(shutil.copy(file, get("pv", volume)["spec"]["local"]["path"]), 0o644)
