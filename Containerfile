# Builds the image from source: docker build -f Containerfile -t balsa:0.3.0 -t localhost/balsa/etcd:3.7.5-balsa.0.3.0 .
# `cargo xtask dist` builds one with the same layout and settings, without Docker.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /src
COPY . .
# With --target, only the programs are static, and not the macros that the compiler loads.
RUN host=$(rustc --print=host-tuple) \
    && RUSTFLAGS=-Ctarget-feature=+crt-static cargo build --profile=shipped --locked --target "$host" \
        --package balsa-server --package balsa-etcdctl --package balsa-etcdutl \
    && install -D -m 644 -t /out/doc LICENSE \
    && cargo xtask notices > /out/doc/THIRD-PARTY-NOTICES \
    && cd "target/$host/shipped" \
    && install -D -s -t /out/bin etcd etcdctl etcdutl \
    && mkdir /out/data

# The certificates of public CAs, without a shell.
FROM gcr.io/distroless/static-debian12
COPY --from=build /out/bin/ /usr/local/bin/
COPY --from=build /out/doc/ /usr/share/doc/balsa/
# The user is root, as kubeadm expects. A new volume at this place is also writable with `--user 65532`.
COPY --from=build --chown=65532:65532 /out/data /var/lib/etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
