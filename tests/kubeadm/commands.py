"""Runs commands, and waits for conditions."""

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Generous, because a whole control plane shares the host's cores. No result depends on it.
TIMEOUT_SECONDS = 900
LOGS = Path("/var/log")
STARTED = time.monotonic()


class Failure(Exception):
    """A command failed, or a condition does not hold."""


def say(text: str) -> None:
    print(f"{time.monotonic() - STARTED:5.0f} s  {text}", flush=True)


def check(condition: object, text: str) -> None:
    if not condition:
        raise Failure(text)


def run(*words: str | Path, stdin: str = "") -> str:
    """Returns the command's standard output."""
    done = subprocess.run(
        words, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    command = " ".join(map(str, words))
    check(done.returncode == 0, f"{command} failed:\n{done.stdout[-4000:]}{done.stderr[-4000:]}")
    return done.stdout


def start(name: str, *words: str | Path) -> None:
    """Starts a server. It ends with the PID namespace."""
    with (LOGS / f"{name}.log").open("ab") as log:
        subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def wait(what: str, condition: Callable[[], object]) -> None:
    """Waits until `condition` returns something true. A `Failure` counts as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last = ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except Failure as failure:
            last = f": {failure}"
        time.sleep(2)
    raise Failure(f"timed out waiting until {what}{last}")


def kubectl(*words: str | Path, stdin: str = "") -> str:
    return run("kubectl", *words, stdin=stdin)


def get(*words: str) -> Any:
    return json.loads(kubectl("get", "--output=json", *words))


def apply(*objects: object) -> None:
    items = {"apiVersion": "v1", "kind": "List", "items": objects}
    kubectl("apply", "--filename=-", stdin=json.dumps(items))


def write(path: str | Path, text: str) -> Path:
    file = Path(path)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file
