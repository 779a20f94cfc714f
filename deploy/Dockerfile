# A small image with the program alone:
#   docker build -t ringway --build-arg SOURCE_COMMIT=$(git rev-parse HEAD) -f deploy/Dockerfile .
#   docker run -v ringway:/data -p 127.0.0.1:7311:7311 ringway serve --insecure
#   docker exec CONTAINER /ringway data backup /data /backup --tar >backup.tar
# --insecure is right while only this host reaches the port: see docs/security.md otherwise.
# Docker's default seccomp profile forbids io_uring, so the server uses epoll. To allow io_uring, add
#   --security-opt seccomp=deploy/seccomp.json --ulimit memlock=67108864
FROM docker.io/library/rust:1-slim-bookworm AS build
WORKDIR /source
COPY . .
ARG SOURCE_COMMIT
RUN cargo build --profile shipped --locked --package ringway
# The program with the libraries that it loads, the public authorities, and directories for its user.
RUN mkdir -p /image /owned/data /owned/backup /owned/tmp \
 && strip -o /image/ringway target/shipped/ringway \
 && ldd /image/ringway | grep -o '/[^ ]*' | xargs cp -L --parents -t /image \
 && cp -L --parents -t /image /etc/ssl/certs/ca-certificates.crt

# `make image` runs only this stage, with the static program in place of the first one.
FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /owned /
USER 65532:65532
# With pinned shards, all containers of a machine would take the same first CPUs.
ENV RINGWAY_LISTEN=0.0.0.0:7311 RINGWAY_DATA=/data
ENV RINGWAY_PIN_SHARDS=false
VOLUME /data
EXPOSE 7311
STOPSIGNAL SIGTERM
ENTRYPOINT ["/ringway"]
CMD ["serve"]
