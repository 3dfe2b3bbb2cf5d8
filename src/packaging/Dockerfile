# The image has the program, the certificates of public authorities, and nothing else: no shell, no packages.
# `src/packaging/build.sh` makes the directory that it is built from.
FROM scratch
# The tree has /data, which belongs to the user below, and /tmp.
ADD root.tar /
USER 7101:7101
VOLUME /data
EXPOSE 7101
# A container alone is a cluster of one node, which other machines reach over IPv4 and IPv6.
ENV TETRARCH_DATA_DIR=/data TETRARCH_LISTEN=[::]:7101
# The node is process 1, and so it gets the signal that stops the container.
ENTRYPOINT ["/usr/bin/tetrarch"]
CMD ["serve"]
STOPSIGNAL SIGTERM
