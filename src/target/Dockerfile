# Packages the {program} binary next to this file. It must not need a newer C library than the image has.
FROM debian:stable-slim
RUN install -d -o 10001 -g 10001 /data
COPY {program} /usr/local/bin/node
USER 10001:10001
ENTRYPOINT ["/usr/local/bin/node"]
