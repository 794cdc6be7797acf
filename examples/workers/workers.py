"""A producer and a crash-safe worker for the standard module `queue`, on the client aetcd.

docs/applications.md explains them.

    python workers.py ENDPOINTS produce BATCH COUNT
    python workers.py ENDPOINTS work
"""

import asyncio
import json
import logging
import sys
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import aetcd
import grpc

MOUNT = b"/rpc/queue/"
# In seconds. It must be longer than the time for which a take waits.
REQUEST_TIMEOUT = 15

Response = TypeVar("Response")
log = logging.getLogger(__name__)


class Cluster:
    """aetcd connects to one member, so this moves to the next after a failure."""

    def __init__(self, endpoints: str) -> None:
        members = [endpoint.rsplit(":", 1) for endpoint in endpoints.split(",")]
        self.clients = [
            aetcd.Client(host, int(port), timeout=REQUEST_TIMEOUT) for host, port in members
        ]

    async def retry(self, request: Callable[[aetcd.Client], Awaitable[Response]]) -> Response:
        """Repeats a request while its outcome is unknown."""
        while True:
            try:
                return await request(self.clients[0])
            except (aetcd.ConnectionFailedError, aetcd.ConnectionTimeoutError) as error:
                log.warning("retrying: %s", error)
                self.clients.append(self.clients.pop(0))
                await asyncio.sleep(0.1)

    async def call(self, procedure: str, argument: object) -> Any:
        """The key names the procedure, and the result arrives as the previous value."""
        key, value = MOUNT + procedure.encode(), json.dumps(argument).encode()
        response = await self.retry(lambda client: client.put(key, value, prev_kv=True))
        return json.loads(response.prev_kv.value)


async def produce(cluster: Cluster, batch: str, count: int) -> None:
    """Pushes each job with a request ID, so a retry cannot add it twice."""
    for number in range(count):
        name = f"{batch}-{number}"
        await cluster.call(f"push/mail?id={name}", {"body": name})


async def work(cluster: Cluster) -> None:
    """Takes jobs forever. If it crashes, its job is delivered again after the timeout."""
    while True:
        taken = await cluster.call("take/mail", {"wait": "10s", "timeout": "5s"})
        for job in taken["jobs"]:
            await finish(cluster, job, job["body"].upper())


async def finish(cluster: Cluster, job: dict[str, Any], result: str) -> None:
    """Stores a result and acknowledges its job in one transaction, so both happen or neither."""
    receipt = json.dumps({"id": job["id"], "token": job["token"]})
    put = cluster.clients[0].transactions.put
    store = put(f"/done/{job['id']}".encode(), result.encode())
    ack = put(MOUNT + b"ack/mail", receipt.encode())
    try:
        await cluster.retry(lambda client: client.transaction([], [store, ack], []))
    except aetcd.ClientError as error:
        # Another worker has the job now, or it is done already.
        expected = (grpc.StatusCode.ABORTED, grpc.StatusCode.NOT_FOUND)
        cause = error.__cause__
        if not isinstance(cause, grpc.aio.AioRpcError) or cause.code() not in expected:
            raise


async def main(arguments: list[str]) -> None:
    match arguments:
        case [endpoints, "produce", batch, count]:
            await produce(Cluster(endpoints), batch, int(count))
        case [endpoints, "work"]:
            await work(Cluster(endpoints))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
