# An image with the program alone. In a clone of the repository:
#
#   git archive HEAD | docker build --file packaging/container/Dockerfile --tag roost -
#
# docs/operations/INSTALL.md says how to run it.

# The version of Rust that the gate tests, and that builds the other packages of a release.
FROM rust:1.95.0-slim-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --profile dist --bin roost && strip --strip-debug target/dist/roost
RUN scripts/package/notices.sh /notices && cp LICENSE /notices

FROM debian:trixie-slim
# The CA certificates, for HTTPS webhooks and health checks.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN groupadd --gid 10001 roost \
    && useradd --uid 10001 --gid roost --home-dir /var/lib/roost --no-create-home --shell /usr/sbin/nologin roost \
    && install --directory --owner=roost --group=roost --mode=700 /var/lib/roost
COPY --from=build /source/target/dist/roost /usr/bin/roost
COPY --from=build /notices /usr/share/doc/roost
COPY --chmod=755 packaging/container/healthy /usr/lib/roost/healthy
# A number, so that Kubernetes can see that it is not root.
USER 10001:10001
WORKDIR /var/lib/roost
VOLUME /var/lib/roost
# HTTP, ZooKeeper's protocol, other nodes.
EXPOSE 8081 2181 7081
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/usr/lib/roost/healthy"]
ENTRYPOINT ["/usr/bin/roost"]
CMD ["serve", "--config", "/etc/roost/node.toml"]
