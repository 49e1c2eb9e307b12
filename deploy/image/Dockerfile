# docker build -t pontoon -f deploy/image/Dockerfile .
# With --platform linux/amd64,linux/arm64 it cross-compiles, and needs no emulator.

FROM --platform=$BUILDPLATFORM golang:1.27 AS build
ARG TARGETARCH
COPY . /src
RUN /src/deploy/image/build /out $TARGETARCH

FROM scratch
COPY --from=build /out/root/ /
# Only these two can be written to. A volume that is mounted here has to belong to the same user.
COPY --from=build --chown=65532:65532 /out/empty /var/lib/pontoon
COPY --from=build --chown=65532:65532 /out/empty /tmp
ENV PATH=/usr/local/bin
USER 65532:65532
WORKDIR /var/lib/pontoon
EXPOSE 2379 2380
ENTRYPOINT ["pontoon"]
CMD ["server"]
