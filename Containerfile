# Builds the image from source: docker build -f Containerfile -t balsa:0.1.0 -t balsa:3.7.1-balsa.0.1.0 .
# `cargo xtask dist` builds one with the same layout and settings, without Docker.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN CARGO_PROFILE_RELEASE_DEBUG=false cargo build --release --locked --features balsa-server/pkcs11 \
        --package balsa-server --package balsa-etcdctl --package balsa-etcdutl \
    && install -D -s -t /out/bin target/release/etcd target/release/etcdctl target/release/etcdutl \
    && mkdir /out/data

# The C library and the certificates of public CAs, without a shell.
FROM gcr.io/distroless/cc-debian12
COPY --from=build /out/bin/ /usr/local/bin/
# The user is root, as kubeadm expects. A new volume at this place is also writable with `--user 65532`.
COPY --from=build --chown=65532:65532 /out/data /var/lib/etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
