# Built by `make image` from the files that deploy/rootfs.sh collects. There is no base image and no shell, and the
# server does not run as root.
#
# The server listens on all interfaces, so it starts only with a cluster secret (Z4_CLUSTER_SECRET_FILE), or with
# Z4_INSECURE=true. See docs/guide/security.md.
FROM scratch
COPY rootfs/ /
COPY --chown=65532:65532 rootfs/data /data
COPY --chown=65532:65532 rootfs/tmp /tmp
USER 65532:65532
ENV Z4_DB_DATA_DIR=/data/db \
    Z4_PEER_DATA_DIR=/data/peer \
    Z4_BIND_ADDR=0.0.0.0
VOLUME /data
EXPOSE 6355 6356 2112 3306
# Unlike `ping`, `health` needs neither TLS nor a login. A host that waits to be added to a cluster is not healthy yet.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s CMD ["/z4t", "-t", "127.0.0.1:6355", "health", "--no-warnings"]
ENTRYPOINT ["/z4"]
CMD ["server"]
