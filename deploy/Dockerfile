# Builds piko:latest with Docker alone: docker build -f deploy/Dockerfile -t piko .
# On Linux with Rust, `make image` builds the same image without downloading a base image (tools/oci).
# The version matches rust-toolchain.toml. Naming it here stops rustup from fetching components that only `make lint` needs.
FROM rust:1.100.1-slim-bookworm AS build
ENV RUSTUP_TOOLCHAIN=1.100.1
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates cmake make gcc g++ libc6-dev python3 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    tools/pgo --release && tools/third-party /tmp/licenses \
    && tools/split target/pgo/release/piko /tmp/piko && tools/rootfs /tmp/piko /rootfs /tmp/licenses \
    && chown 65534:65534 /rootfs/var/cache/piko /rootfs/var/lib/piko

# No shell or packages. The root file system can be read-only: only /var/cache/piko is written, for compiled plugins.
# To keep revocations across restarts, mount a volume at /var/lib/piko and set data_dir to it.
FROM scratch
COPY --from=build /rootfs /
ENV XDG_CACHE_HOME=/var/cache/piko
# All ports are above 1024, so root is not needed.
USER 65534:65534
EXPOSE 8000 8001 8002 8003/tcp 8003/udp 8004
# For nodes only. Agents have no admin port: use --no-healthcheck or `healthcheck: {disable: true}`.
HEALTHCHECK --interval=10s --timeout=5s --start-period=90s --retries=3 CMD ["/bin/piko", "status", "cluster", "nodes"]
ENTRYPOINT ["/bin/piko"]
