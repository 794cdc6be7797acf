"""An installation of the chart."""

import json
from pathlib import Path

from commands import Failure, check, get, kubectl, run, wait

CHART = Path(__file__).parents[2] / "compose/helm/instar"
TLS = Path("/run/tls")


class Release:
    def __init__(self, work: Path, name: str, is_secure: bool) -> None:
        self.name = name
        self.program = work / "current/programs/usr/local/bin/instarctl"
        self.scheme = "https" if is_secure else "http"
        files = [f"--cacert={TLS}/ca.crt", f"--cert={TLS}/tls.crt", f"--key={TLS}/tls.key"]
        self.flags = files if is_secure else []

    def ctl(self, *words: str, service: str = "client") -> str:
        endpoint = f"{self.scheme}://{self.name}-{service}.default.svc.cluster.local:2379"
        return run(self.program, f"--endpoints={endpoint}", *self.flags, *words)

    def helm(self, command: str, values: object, *flags: str, chart: Path = CHART) -> None:
        options = ["--values=-", "--timeout=14m", *flags]
        run("helm", command, self.name, chart, *options, stdin=json.dumps(values))

    def change(self, values: object) -> None:
        self.helm("upgrade", values, "--reset-then-reuse-values")

    def must_refuse(self, command: str, values: object, reason: str, *flags: str) -> None:
        try:
            self.helm(command, values, *flags)
        except Failure as failure:
            check(reason in str(failure), f"{reason!r} is missing in: {failure}")
            return
        raise Failure(f"helm {command} has accepted {values}")

    def members(self) -> dict[str, list[str]]:
        """The fields of `member list`, by the member's name."""
        rows = [line.split(", ") for line in self.ctl("member", "list").splitlines()]
        return {row[2]: row for row in rows}

    def settle(self, voters: int, replicas: int = 0) -> None:
        """Waits until exactly these members exist, and their pods are up to date and ready."""
        expected = {f"{self.name}-{number}": "false" for number in range(voters)}
        expected |= {f"{self.name}-replica-{number}": "true" for number in range(replicas)}
        for name in [self.name, *([f"{self.name}-replica"] if replicas else [])]:
            kubectl("rollout", "status", "statefulset", name, "--timeout=14m")

        def are_as_expected() -> bool:
            learners = {name: row[5] for name, row in self.members().items()}
            check(learners == expected, f"the members are {learners}")
            return True

        wait(f"the members are {expected}", are_as_expected)

    def arguments(self) -> str:
        pod = get("statefulset", self.name)["spec"]["template"]["spec"]
        return " ".join(pod["containers"][0]["args"])

    def lose_volume(self, pod: str) -> None:
        before = self.members()[pod]
        delete_volumes(pod)
        wait(f"{pod} has a new ID", lambda: self.members().get(pod, before)[0] != before[0])

    def remove(self) -> None:
        run("helm", "uninstall", self.name, "--wait")
        self.delete_claims()

    def delete_claims(self) -> None:
        kubectl("delete", "job,pvc", f"--selector=app in ({self.name}, {self.name}-replica)")


def delete_volumes(*pods: str) -> None:
    kubectl("delete", "pvc", *(f"data-{pod}" for pod in pods), "--wait=false")
    kubectl("delete", "pod", *pods)
