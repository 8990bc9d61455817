# Build from the top of the repository:  docker build -f config/docker/Dockerfile -t ottla .
FROM rust:1.100-bookworm AS build
# Debian's archive keeps only the current version of a package, so pinned versions would break.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends clang libclang-dev python3 \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo fetch --locked \
 && cargo build --release --locked -p ottla -p ottla-connect -p ottla-sql --bins \
 && install -D --strip -t /out/bin target/release/ottla target/release/ottla-connect target/release/ottla-sql \
 && python3 scripts/third_party_licenses.py >/out/THIRD-PARTY-LICENSES

# archive.sh reads the packages and settings of this stage. Add files in install.sh.
FROM debian:bookworm-slim
# The CA certificates verify OAuth providers and TLS listeners. tini is PID 1. Health checks call the rest.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates curl net-tools netcat-openbsd procps tini wget \
 && rm -rf /var/lib/apt/lists/*
RUN --mount=target=/src --mount=from=build,source=/out,target=/out bash /src/config/docker/install.sh /out /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER 10001:10001
WORKDIR /var/lib/ottla
VOLUME /var/lib/ottla
EXPOSE 8083/tcp 8088/tcp 9092/tcp 9192/udp 9644/tcp
ENTRYPOINT ["ottla-entrypoint"]
CMD ["/etc/kafka/docker/run"]
