# Builds the image of Tetrarch from the sources, in the root of the repository:
#
#   docker build -f src/packaging/Dockerfile -t tetrarch:0.7.0 .
#
# build.sh keeps only the last stage for an image of a binary that it has built already.
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /sources
COPY . .
RUN --mount=type=cache,target=/sources/target --mount=type=cache,target=/usr/local/cargo/registry \
    src/packaging/build.sh --quick --out /packages && mkdir /image && tar -C /image -xpf /packages/image/root.tar

# The image has the program, the certificates of public authorities, and nothing else: no shell, no packages.
FROM scratch
# The tree has /data, which belongs to the user below, and /tmp.
COPY --from=build /image /
USER 7101:7101
VOLUME /data
EXPOSE 7101
# A container alone is a cluster of one node, which other machines reach over IPv4 and IPv6. At its first start it
# creates /data/cluster.secret, from which its certificate and the admin token derive.
ENV TETRARCH_DATA_DIR=/data TETRARCH_LISTEN=[::]:7101 TETRARCH_CREATE_SECRET=true
# The node is process 1, and so it gets the signal that stops the container.
ENTRYPOINT ["/usr/bin/tetrarch"]
CMD ["serve"]
STOPSIGNAL SIGTERM
