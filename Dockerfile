# The image of the Helm chart: docker build -t odgm:0.5.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /odgm
COPY . .
RUN cargo build --profile dist --locked -p odgm && mkdir /data

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /odgm/target/dist/odgm /usr/local/bin/odgm
# A new volume inherits its owner from this directory.
COPY --from=build --chown=10001:10001 /data /var/lib/odgm
WORKDIR /var/lib/odgm
USER 10001:10001
EXPOSE 7447 7448 8090
ENTRYPOINT ["/usr/local/bin/odgm"]
CMD ["start"]
