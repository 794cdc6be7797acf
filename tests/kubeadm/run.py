"""Runs Instar on a real Kubernetes node: as kubeadm's etcd, and from the Helm chart.

`cargo xtask kubeadm` gathers the programs and starts this. Each scenario has a node of its own.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import as_etcd
import chart
import node
import sandbox
from commands import LOGS, say

CANNOT_RUN = 77


def with_chart(work: Path) -> None:
    as_etcd.from_the_start(work)
    chart.prepare(work)
    chart.upgrade_from_release(work)
    chart.production(work)


SCENARIOS: dict[str, Callable[[Path], None]] = {"takeover": as_etcd.take_over, "chart": with_chart}


def run_scenario(name: str, work: Path) -> None:
    sandbox.prepare()
    # The host's settings must not reach the node, and its tools must not write to the host.
    for variable in list(os.environ):
        if variable.upper().startswith(("AWS_", "ETCD", "KUBE", "HELM_", "XDG_", "HTTP")):
            del os.environ[variable]
    os.environ["HOME"] = "/run"
    try:
        node.start_runtime()
        SCENARIOS[name](work)
    except BaseException:
        keep_logs(work / f"logs-{name}")
        raise


def keep_logs(directory: Path) -> None:
    for kind in ["pods", "events"]:
        with (LOGS / f"{kind}.txt").open("w") as file:
            listing = ["kubectl", "get", kind, "--all-namespaces", "--request-timeout=20s"]
            subprocess.run(listing, stdout=file, stderr=file, check=False)
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(LOGS, directory, symlinks=True)
    say(f"the logs are in {directory}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only check that the host can run it")
    parser.add_argument("--work", type=Path, help="the directory with the images' files")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("scenarios", nargs="*", help=f"some of {', '.join(SCENARIOS)}")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario {unknown.pop()}: use {' or '.join(SCENARIOS)}")
    if options.inside:
        run_scenario(options.scenarios[0], options.work)
        return 0
    if obstacle := sandbox.obstacle():
        print(obstacle)
        return CANNOT_RUN
    if options.check:
        return 0
    failed = []
    for name in options.scenarios or SCENARIOS:
        inside = [sys.executable, "-B", __file__, "--inside", f"--work={options.work}", name]
        if sandbox.run_inside(inside) != 0:
            failed.append(name)
        say(f"{name}: {'FAILED' if name in failed else 'passed'}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
