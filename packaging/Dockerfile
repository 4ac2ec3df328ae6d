# Builds the image of `cargo xtask dist` from source, for those who have a Docker engine but no Rust. In the repository's folder:
#
#   docker build --file packaging/Dockerfile --tag kvorum \
#     --build-arg KVORUM_GIT_SHA=$(git rev-parse --short=9 HEAD) \
#     --build-arg SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) .
#
# `--build-arg USER=0:0` makes the variant that runs as root, and `USER=1001:0` has Bitnami's user, see docs/packages.md.
ARG BUILDER=docker.io/library/rust:1.100-bookworm
FROM ${BUILDER} AS build
ARG KVORUM_GIT_SHA
ARG SOURCE_DATE_EPOCH
WORKDIR /kvorum
COPY . .
RUN apt-get update && apt-get install --yes jq && \
    cargo xtask dist && \
    mkdir /layout /image && \
    tar -xf target/packages/kvorum-*-image-*.tar -C /layout && \
    tar -xzf "/layout/$(grep -o 'blobs[^"]*' /layout/manifest.json | sed -n 2p)" -C /image

FROM scratch
ARG USER=65532:65532
COPY --from=build /image/ /
COPY --from=build --chown=${USER} /image/var/lib/etcd/ /var/lib/etcd/
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ENV _KVORUM_IMAGE_ROOT=/
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
USER ${USER}
CMD ["/usr/local/bin/kvorum"]
