# A replacement for the apache/rocketmq image, built from the directory that `raptormq dist DIR` writes:
#   cargo build --profile dist && target/dist/raptormq dist DIR
#   docker build -f DIR/docker/Dockerfile -t raptormq DIR
# build-image.py builds the same image without a container engine: it runs the two scripts and interprets the last stage.
ARG DEBIAN=debian:stable-slim
FROM $DEBIAN AS layers
RUN command -v strip || { apt-get update -qq && apt-get install -y -qq --no-install-recommends binutils; }
COPY docker/system-layer.sh /
RUN sh /system-layer.sh "$(dpkg --print-architecture)" /layers/system
COPY . /installation
ARG BINARY=bin/raptormq
RUN sh /installation/docker/raptormq-layers.sh "/installation/$BINARY" /layers

FROM scratch
COPY --from=layers /layers/system /
COPY --from=layers /layers/program /
COPY --from=layers --chown=3000:3000 /layers/home /home/rocketmq
LABEL org.opencontainers.image.title=RaptorMQ org.opencontainers.image.licenses=Apache-2.0 org.opencontainers.image.version=2.0.0
# HOME is left to the engine, which takes it from /etc/passwd: root can mount /root/store, as in apache/rocketmq.
ENV RAPTORMQ_IMAGE_HOME=/home/rocketmq ROCKETMQ_HOME=/home/rocketmq/rocketmq-5.3.3 ROCKETMQ_VERSION=5.3.3
ENV PATH=/home/rocketmq/bin:/usr/local/bin:/usr/bin:/bin
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 3000:3000
WORKDIR /home/rocketmq/rocketmq-5.3.3/bin
VOLUME /home/rocketmq/store /home/rocketmq/namesrv /home/rocketmq/DLedgerController /home/rocketmq/jRaftController
EXPOSE 8080 8081 8082 9876 9878 10909 10911 10912
# The start period is for a broker that recovers a large store. The first success ends it.
HEALTHCHECK --interval=5s --timeout=10s --start-period=600s --retries=6 CMD ["raptormq", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/home/rocketmq/rocketmq-5.3.3/bin/docker-entrypoint.sh"]
