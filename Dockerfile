# An image with the static binaries instar and instarctl, and symlinks under etcd's names. It
# includes BusyBox (2 MB, also callable as bash) for `etcdctl lock NAME sh -c …` and for debugging.
#
#   docker build --tag instar --build-arg INSTAR_GIT_SHA=$(git rev-parse --short=8 HEAD) .
#
# `cargo xtask container` builds the last stage from its own binaries, and a release archive
# includes all stages but the first. Both use the PGO build of the server, which needs less CPU than
# the one built here (xtask/src/shipped.rs). This one has the settings of `cargo xtask install`.

FROM docker.io/library/rust:1.100-slim-trixie AS build
# The allocator and TLS need a C compiler, and static linking needs musl's. CMake and protoc are not
# needed.
RUN apt-get update && apt-get install --yes --no-install-recommends musl-tools
WORKDIR /source
COPY . .
# The commit that the binaries report. The build context has no .git.
ARG INSTAR_GIT_SHA
RUN target=$(uname -m)-unknown-linux-musl \
 && rustup target add wasm32-unknown-unknown "$target" \
 && cargo build --release --locked --target "$target" --package host --package ctl \
 && mkdir -p /out/bin \
 && cp "target/$target/release/instar" "target/$target/release/instarctl" /out/bin \
 && /out/bin/instar --precompile \
 && ln -s instar /out/bin/etcd \
 && ln -s instarctl /out/bin/etcdctl \
 && ln -s instarctl /out/bin/etcdutl \
 && cargo xtask licenses /out/licenses

FROM docker.io/library/busybox:1.37-musl AS files
COPY --from=build /out/bin/ /programs/usr/local/bin/
COPY --from=build /out/licenses/ /programs/usr/share/licenses/instar/
# The CAs for an archive in S3.
COPY --from=docker.io/library/alpine:3.22 /etc/ssl/certs/ca-certificates.crt /programs/etc/ssl/certs/
RUN mkdir -p /programs/bin \
 && cp /bin/busybox /programs/bin/busybox \
 && for name in $(busybox --list | grep -vx busybox); do ln -s busybox "/programs/bin/$name"; done \
 && printf '#!/bin/sh\nexec sh "$@"\n' > /programs/bin/bash \
 && chmod +x /programs/bin/bash
# Also create the data directories common with etcd: a new volume inherits the owner of its mount
# point.
RUN mkdir -p /writable/tmp /writable/var/lib/instar /writable/var/lib/etcd /writable/etcd-data \
    /writable/var/lib/instar-archive

FROM scratch
COPY --from=files /programs/ /
COPY --chown=10001:10001 --from=files /writable/ /
# kubeadm runs etcd as the image's user, with keys that only root can read: pass USER=0:0 for it.
ARG USER=10001:10001
USER $USER
ENV PATH=/usr/local/bin:/bin
# As in etcd's image. The default data directory, {name}.etcd, is created here.
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
# A linearizable read, like etcd's own health check.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 \
    CMD ["/usr/local/bin/instarctl", "endpoint", "health", "--command-timeout=2s"]
STOPSIGNAL SIGTERM
# No flags or variables are preset, because the server rejects an option that is set twice, as etcd
# does. Pass at least --listen-client-urls=http://0.0.0.0:2379 and --advertise-client-urls, or the
# variables in compose/compose.yaml. There is no entrypoint either, because users of etcd's image
# name the binary, as in `command: etcd --name=…`.
CMD ["/usr/local/bin/instar"]
