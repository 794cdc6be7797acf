"""A client that keeps writing, and knows which of its writes were acknowledged."""

import threading
from collections.abc import Callable

from commands import Failure, check, say, wait

PAUSE_SECONDS = 0.2
# Writes that must succeed after each step, to show that the cluster serves.
PROGRESS = 5


class Writer:
    def __init__(self, ctl: Callable[..., str], prefix: str) -> None:
        self.ctl = ctl
        self.prefix = prefix
        self.acknowledged: list[str] = []
        self.failed = 0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.keep_writing, daemon=True)
        self.thread.start()

    def keep_writing(self) -> None:
        while not self.stopped.wait(PAUSE_SECONDS):
            key = f"{self.prefix}{len(self.acknowledged) + self.failed}"
            try:
                self.ctl("put", key, "value")
                self.acknowledged.append(key)
            except Failure:
                self.failed += 1

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join()

    def verify(self, after: str) -> None:
        """Checks that no acknowledged write is lost."""
        if not self.stopped.is_set():
            goal = len(self.acknowledged) + PROGRESS
            wait("writes succeed", lambda: len(self.acknowledged) >= goal)
        expected = set(self.acknowledged)
        stored: set[str] = set()

        def read() -> bool:
            stored.update(self.ctl("get", "--prefix", "--keys-only", self.prefix).split())
            return True

        wait("a read succeeds", read)
        check(expected <= stored, f"after {after}, these writes are lost: {expected - stored}")
        say(f"{after}: all {len(expected)} acknowledged writes are kept; {self.failed} failed")
