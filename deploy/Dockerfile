# From the root of the repository: docker build -f deploy/Dockerfile -t outrigger:0.5.0 .
# With --build-arg OUTRIGGER_BUILD_COMMIT=$(git rev-parse HEAD), `outrigger --version` names the commit.
# This image has the C toolchain (gcc, g++, make, perl) for librdkafka and OpenSSL, which are linked statically.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
ARG OUTRIGGER_BUILD_COMMIT
RUN cargo build --release --locked --package outrigger --bin outrigger

FROM golang:1.27-bookworm AS components
WORKDIR /src
COPY components .
ENV CGO_ENABLED=0 GOFLAGS=-trimpath
RUN go build -ldflags="-s -w" -o outrigger-components . && go run ./licences > outrigger-components.licences.txt

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates tzdata \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o 65532 -g 65532 /var/lib/outrigger
COPY --from=build /src/target/release/outrigger /usr/local/bin/outrigger
COPY --from=components /src/outrigger-components /usr/local/bin/
COPY --from=components /src/outrigger-components.licences.txt /usr/local/share/doc/outrigger/
USER 65532:65532
ENV HOME=/tmp OUTRIGGER_DATA_DIR=/var/lib/outrigger/data
ENTRYPOINT ["outrigger"]
CMD ["--help"]
