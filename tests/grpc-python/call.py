"""Makes one call through gRPC's C core, which the C++, Ruby and PHP clients use too.

The caller encodes the request and decodes the responses. Each is one word of Base64.
"""

import argparse
import base64
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc

TIMEOUT_S = 60


def connect(arguments: argparse.Namespace) -> grpc.Channel:
    if arguments.cacert is None:
        return grpc.insecure_channel(arguments.endpoints)
    credentials = grpc.ssl_channel_credentials(
        root_certificates=arguments.cacert.read_bytes(),
        private_key=arguments.key.read_bytes(),
        certificate_chain=arguments.cert.read_bytes(),
    )
    # gRPC would look for the whole list of addresses in the server's certificate.
    is_list = "," in arguments.endpoints
    options = [("grpc.ssl_target_name_override", "localhost")] if is_list else []
    return grpc.secure_channel(arguments.endpoints, credentials, options)


def held_open(request: bytes) -> Iterator[bytes]:
    """Sends one request, and never ends the stream."""
    yield request
    threading.Event().wait()


def show(response: bytes) -> None:
    print(base64.b64encode(response).decode(), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", required=True, help="a target in gRPC's own syntax")
    for name in ("--cacert", "--cert", "--key"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--stream", action="store_true", help="print responses until killed")
    parser.add_argument("method")
    parser.add_argument("request", type=base64.b64decode)
    arguments = parser.parse_args()
    with connect(arguments) as channel:
        if arguments.stream:
            stream: grpc.StreamStreamMultiCallable[bytes, bytes]
            stream = channel.stream_stream(arguments.method)
            for response in stream(held_open(arguments.request), timeout=TIMEOUT_S):
                show(response)
        else:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes]
            call = channel.unary_unary(arguments.method)
            show(call(arguments.request, timeout=TIMEOUT_S))


if __name__ == "__main__":
    main()
