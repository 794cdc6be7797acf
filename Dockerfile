# instar, instarctl, and their links under etcd's names: static programs, with a shell and its tools beside them, two
# megabytes, for `etcdctl lock NAME sh -c …` and for whoever looks in: also by the name of bash.
#
#   docker build --tag instar .
#
# `cargo xtask container` makes the last stage of what it has built itself, and a release archive has all but the first.
# Their server is trained, and takes less CPU than the one that is built here (docs/benchmark.md).

FROM docker.io/library/rust:1.95-slim-trixie AS build
# The allocator and TLS need a C compiler, for static programs musl's. CMake and protoc are not needed.
RUN apt-get update && apt-get install --yes --no-install-recommends musl-tools
WORKDIR /source
COPY . .
RUN target=$(uname -m)-unknown-linux-musl \
 && rustup target add wasm32-unknown-unknown "$target" \
 && cargo build --profile shipped --locked --target "$target" --package host --package ctl \
 && mkdir /programs \
 && cp "target/$target/shipped/instar" "target/$target/shipped/instarctl" /programs \
 && strip /programs/instar /programs/instarctl \
 && ln -s instar /programs/etcd \
 && ln -s instarctl /programs/etcdctl \
 && ln -s instarctl /programs/etcdutl

FROM docker.io/library/busybox:1.37-musl AS files
COPY --from=build /programs/ /programs/usr/local/bin/
RUN mkdir -p /programs/bin \
 && cp /bin/busybox /programs/bin/busybox \
 && for name in $(busybox --list | grep -vx busybox); do ln -s busybox "/programs/bin/$name"; done \
 && printf '#!/bin/sh\nexec sh "$@"\n' > /programs/bin/bash \
 && chmod +x /programs/bin/bash
# Where etcd's users have their data as well: a new volume takes over the owner of the folder that it is mounted on.
RUN mkdir -p /writable/tmp /writable/var/lib/instar /writable/var/lib/etcd /writable/etcd-data

FROM scratch
COPY --from=files /programs/ /
COPY --chown=10001:10001 --from=files /writable/ /
USER 10001:10001
ENV PATH=/usr/local/bin:/bin
# As in etcd's image. Here is {name}.etcd, unless a data directory is named.
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
# Whether this member can serve: a linearizable read, as etcd's own health check.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 \
    CMD ["/usr/local/bin/instarctl", "endpoint", "health", "--command-timeout=2s"]
STOPSIGNAL SIGTERM
# No flag and no variable is set here: what is set twice, the server refuses, as etcd does. Give at least
# --listen-client-urls=http://0.0.0.0:2379 and --advertise-client-urls, or the variables of compose/compose.yaml.
# No entrypoint either: who comes from etcd's image names the program, as in `command: etcd --name=…`.
CMD ["/usr/local/bin/instar"]
