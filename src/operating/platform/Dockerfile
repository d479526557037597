# Packages the {program} binary next to this file. It must not need a newer C library than the base image has.
ARG BASE=debian:stable-slim
FROM $BASE
# Nodes that call other services over TLS need the public certificate authorities.
RUN test -s /etc/ssl/certs/ca-certificates.crt || \
    { apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*; }
RUN install -d -o 10001 -g 10001 /data
COPY {program} /usr/local/bin/node
USER 10001:10001
ENTRYPOINT ["/usr/local/bin/node"]
